//! The reader endpoint accepts no write while the primary serves it.

use std::process::Command;

use super::{Database, stderr};
use crate::support::{PROGRAM, require, text};

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn the_primary_refuses_writes_from_the_reader_endpoint() {
    require::postgres();
    let db = Database::start("reader-endpoint");
    db.query("create table rows (id int)");
    db.query(
        "select lo_from_bytea(4242, '*');
         create function leave() returns text language sql
         as $$select set_config('default_transaction_read_only', 'off', false)$$",
    );
    db.query("alter role postgres set default_transaction_read_only = off");
    let run = |statement: &str| {
        let mut psql = Command::new(PROGRAM);
        psql.args(["pg", "psql", "--read-only", "--dir", text(&db.home), "--", "-qAtX"]);
        psql.env("PGOPTIONS", "-c default_transaction_read_only=off");
        psql.args(["-v", "VERBOSITY=sqlstate", "-c", statement]).output().unwrap()
    };
    assert_eq!(run("select pg_is_in_recovery(), count(*) from rows").stdout, b"f|0\n");
    for start in ["", "begin read write;", "set transaction_read_only = off;"] {
        let printed = stderr(&run(&format!("{start} insert into rows values (1); commit")));
        assert!(printed.contains("25006"), "{start} {printed}");
    }
    for statement in ["select lo_unlink(4242)", r"\lo_unlink 4242", "select leave()"] {
        let printed = stderr(&run(statement));
        assert!(printed.contains("25006"), "{statement}: {printed}");
    }
    assert_eq!(run("select 'begin read write', lo_get(4242)").stdout, b"begin read write|\\x2a\n");
    assert_eq!(db.query("select count(*) from rows"), "0");
    db.up.down();
}
