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
    assert_eq!(db.query("select count(*) from rows"), "0");
    db.up.down();
}
