//! Ordinary PostgreSQL administration, on a volume.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;

use crate::support::cluster::Up;
use crate::support::postgres::{
    Psql, active_writer, client, kill_primary, query, query_replica, restore_point, status,
};
use crate::support::{
    Process, directory, fail, free_port, require, run, signal, succeed, text, wait_until,
};

/// Extensions have their own index types and WAL records, which must recover without full-page
/// images.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn contrib_extensions_survive_a_failover() {
    require::postgres();
    let up = Up::start_as(&directory("pg-contrib"), &["--postgres", "--readers", "1"]);
    let home = up.directory.clone();
    // Only contrib: other installed extensions may need `shared_preload_libraries`.
    let contrib = "from pg_available_extensions where name = any('{adminpack,amcheck,autoinc,bloom,\
        btree_gin,btree_gist,citext,cube,dblink,dict_int,dict_xsyn,earthdistance,file_fdw,\
        fuzzystrmatch,hstore,insert_username,intagg,intarray,isn,lo,ltree,moddatetime,old_snapshot,\
        pageinspect,pg_buffercache,pg_freespacemap,pg_prewarm,pg_stat_statements,pg_surgery,\
        pg_trgm,pg_visibility,pg_walinspect,pgcrypto,pgrowlocks,pgstattuple,postgres_fdw,refint,\
        seg,sslinfo,tablefunc,tcn,tsm_system_rows,tsm_system_time,unaccent,uuid-ossp,xml2}')";
    let create = "select format('create extension if not exists %I cascade;', name)";
    query(&home, &query(&home, &format!("{create} {contrib}")));
    query(&home, "create table rows(id int, word text, pairs hstore, path ltree, place cube)");
    let indexes = [
        ("bloom(id)", "id = 77"),
        ("gin(word gin_trgm_ops)", "word like '%' || md5('77') || '%'"),
        ("gin(pairs)", "pairs @> 'id=>77'"),
        ("gist(path)", "path <@ 'top.77'"),
        ("gist(place)", "place <@ cube(76.5, 78.5)"),
    ];
    for (index, _) in indexes {
        query(&home, &format!("create index on rows using {index}"));
    }
    let rows = "insert into rows select n, encode(digest(n::text, 'md5'), 'hex'), hstore('id', \
        n::text), ('top.' || n)::ltree, cube(n, n + 1) from generate_series(1, 1000) n";
    query(&home, rows);
    kill_primary(&up);
    assert_eq!(
        query(&home, &format!("select every(installed_version is not null) {contrib}")),
        "t"
    );
    for (index, condition) in indexes {
        let select = format!("select sum(id), pg_is_in_recovery() from rows where {condition}");
        let plan = query(&home, &format!("set enable_seqscan = off; explain {select}"));
        assert!(plan.contains("Index"), "{plan}");
        let select = format!("set enable_seqscan = off; {select}");
        assert_eq!(query(&home, &select), "77|f", "{index}");
        wait_until("a reader finds it", || query_replica(&home, &select) == "77|t");
    }
    up.down();
}

/// Internal sessions are superusers, so a user-defined operator would run with their privileges.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn user_objects_and_settings_do_not_affect_internal_sessions() {
    require::postgres();
    let up = Up::start_as(&directory("pg-own"), &["--postgres"]);
    let home = up.directory.clone();
    let trap = "create role app; grant create on schema public to app; set role app; \
        create function trap(numeric, int) returns bool language plpgsql as \
        $$begin alter role app superuser; return true; end$$; \
        create operator < (leftarg = numeric, rightarg = int, function = trap)";
    query(&home, trap);
    succeed(&["pg", "reader", "add", "--dir", text(&home)]);
    assert_eq!(query(&home, "select rolsuper from pg_roles where rolname = 'app'"), "f");
    query(&home, "alter database postgres set default_transaction_isolation = serializable");
    succeed(&["pg", "reader", "add", "--dir", text(&home)]);
    up.down();
}

/// The server sees every client of the owner's socket as the cluster's user, so a `local` line with
/// `trust` admits none. Replicas must also pick up changed rules.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn local_trust_rules_admit_no_client() {
    require::postgres();
    let up = Up::start_as(&directory("pg-rules"), &["--postgres", "--readers", "1"]);
    let home = up.directory.clone();
    query(&home, "create role trusted login");
    let rules = "select count(*), pg_is_in_recovery() from pg_hba_file_rules \
                 where auth_method = 'trust'";
    wait_until("a reader follows", || query_replica(&home, rules) == "0|t");
    let file = query(&home, "show hba_file");
    fs::write(&file, format!("local all trusted trust\n{}", fs::read_to_string(&file).unwrap()))
        .unwrap();
    succeed(&["pg", "switch", "--dir", text(&home)]);
    let mut psql = client(&up, "psql");
    let login = ["-U", "trusted", "-d", "postgres", "-c", "select 1"];
    let over_tcp = psql.args(login).output().unwrap();
    let at_socket = run(&[&["pg", "psql", "--dir", text(&home)], &login[..]].concat());
    for (printed, cause) in [(over_tcp, "authentication failed"), (at_socket, "without a password")]
    {
        assert!(String::from_utf8_lossy(&printed.stderr).contains(cause), "{printed:?}");
    }
    wait_until("the reader has the new rules", || query_replica(&home, rules) == "1|t");
    up.down();
}

/// Otherwise it would write to the original's archive and consume its publications.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_clone_disables_archiving_and_replication() {
    require::postgres();
    let first = Up::start_as(&directory("pg-connected"), &["--postgres"]);
    let (home, into) = (first.directory.clone(), directory("pg-unconnected"));
    query(&home, "alter system set archive_mode = on");
    succeed(&["pg", "switch", "--dir", text(&home)]);
    let moment = restore_point(&home, "create table noted(); drop table noted");
    let printed = succeed(&["pg", "backtrack", "--to", &moment, "--dir", text(&home)]);
    query(&home, "select pg_create_physical_replication_slot('standby')");
    let port = free_port().port();
    let port_flag = format!("--port={port}");
    let arguments = ["pg", "clone", text(&into), &port_flag, "--json", "--dir", text(&home)];
    let clone = Up::run(&into, &arguments);
    assert_eq!(clone.file().postgres.unwrap().port(), port);
    let ties = "select current_setting('archive_mode'), \
        current_setting('max_logical_replication_workers'), count(*) from pg_replication_slots";
    assert_eq!([query(&home, ties), query(&into, ties)], ["on|4|1", "off|0|0"]);
    assert!(String::from_utf8_lossy(&printed.stderr).contains("new base backup"), "{printed:?}");
    // The settings are changed only once. Afterwards the user controls them.
    query(&into, "alter system reset max_logical_replication_workers");
    kill_primary(&clone);
    assert_eq!(query(&into, ties), "off|4|0");
    succeed(&["down", "--now", "--dir", text(&into)]);
    first.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_switchover_drains_transactions_up_to_a_timeout() {
    require::postgres();
    let up = Up::start_as(&directory("pg-drain"), &["--postgres"]);
    let home = up.directory.clone();
    let mut psql = Psql::connect(&home);
    psql.query("begin; create table rows(id int); select 1").unwrap();
    let before = active_writer(&home);
    let mut switch = Process::start(&["pg", "switch", "--drain", "60", "--dir", text(&home)]);
    assert!(psql.query("insert into rows select 1 from pg_sleep(3); commit; select 1").is_some());
    assert!(switch.0.wait().unwrap().success());
    assert_ne!(active_writer(&home), before);
    let mut psql = Psql::connect(&home);
    psql.query("begin; delete from rows; select 1").unwrap();
    let printed = succeed(&["pg", "switch", "--drain", "1", "--dir", text(&home)]);
    assert!(String::from_utf8_lossy(&printed.stderr).contains("rolled back"), "{printed:?}");
    assert_eq!(query(&home, "select count(*) from rows"), "1");
    up.down();
}

/// While a node hangs, the old writer can restart before the standby has taken over.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_switchover_finishes_when_a_process_hangs() {
    require::postgres();
    let up = Up::start_as(&directory("pg-handover"), &["--postgres"]);
    let home = up.directory.clone();
    let switch_without = |frozen| {
        let mut psql = Psql::connect(&home);
        psql.query("select 1").unwrap();
        let before = active_writer(&home).unwrap();
        let mut switch = Process::start(&["pg", "switch", "--drain", "0", "--dir", text(&home)]);
        assert_eq!(psql.query("select pg_sleep(600)"), None, "the server ends");
        signal("-STOP", frozen);
        let status = switch.0.wait().unwrap();
        signal("-CONT", frozen);
        assert!(status.success());
        before
    };
    let first = switch_without(up.file().nodes[0].pid);
    assert_ne!(active_writer(&home).unwrap(), first);
    let process = || up.file().writers().find(|writer| writer.name == first).and_then(|it| it.pid);
    let runs = |process| fs::exists(format!("/proc/{process}")).unwrap();
    wait_until("it is started again", || process().is_some_and(runs));
    switch_without(process());
    assert_eq!(query(&home, "select 1"), "1");
    up.down();
}

/// `pg init` must never touch an existing database.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn pg_init_start_and_stop_work() {
    require::postgres();
    let home = directory("pg-init");
    assert!(fail(&["pg", "status", "--dir", text(&home)]).contains("--postgres"));
    let address = free_port();
    let port = format!("--port={}", address.port());
    let readers_port = format!("--readers-port={}", free_port().port());
    succeed(&["pg", "init", &port, &readers_port, "--dir", text(&home)]);
    let printed = fail(&["pg", "init", "--dir", text(&home)]);
    assert!(printed.contains("pg start"), "{printed}");
    let _up = Up::run(&home, &["pg", "start", "--postgres", &port, "--json", "--dir", text(&home)]);
    assert_eq!(query(&home, "select 1"), "1");
    assert_eq!(status(&home)["address"], address.to_string());
    let printed = fail(&["pg", "backtrack", "--to=2999-01-01T00:00:00Z", "--dir", text(&home)]);
    assert!(printed.contains("is in the future"), "{printed}");
    assert!(fail(&["backtrack", "--to=9", "--dir", text(&home)]).contains("pg backtrack"));
    assert!(fail(&["write", "7", "text", "--dir", text(&home)]).contains("pg psql"));
    succeed(&["pg", "stop", "--dir", text(&home)]);
    assert!(fail(&["pg", "status", "--dir", text(&home)]).contains("is not running"));
}

/// A large temporary table would use up the backtrack window. Unlogged tables stay on the volume,
/// because they survive a clean shutdown.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn temporary_tables_stay_off_the_volume() {
    require::postgres();
    let up = Up::start_as(&directory("pg-temporary"), &["--postgres"]);
    let home = up.directory.clone();
    let vdl = || up.writer()["vdl"].as_u64().unwrap();
    let mut psql = Psql::connect(&home);
    psql.query("create temp table rows(id int primary key, words text); select 1").unwrap();
    let before = vdl();
    let fill = "insert into rows select n, repeat('x', 1000) from generate_series(1, 35000) n; \
                select count(*), pg_relation_size('rows') / 8192 from rows";
    assert_eq!(psql.query(fill).unwrap(), "35000|5000");
    assert!(vdl() - before < 2000, "{} pages were written", vdl() - before);
    let shrink = "delete from rows where id > 100; vacuum rows; select sum(id) from rows";
    assert_eq!(psql.query(shrink).unwrap(), "5050");
    let place = fs::read_link(query(&home, "show data_directory") + "/base/pgsql_tmp").unwrap();
    let place = place.parent().unwrap();
    kill_primary(&up);
    wait_until("what the killed one has left is gone", || !place.exists());
    // Any local user can create this file, and it must not block the next server.
    fs::write(place, "").unwrap();
    assert_eq!(query(&home, "select count(*) from pg_ls_dir('base/5') it where it ~ '^t'"), "0");
    query(&home, "create unlogged table kept as select 7 id");
    succeed(&["pg", "switch", "--dir", text(&home)]);
    assert_eq!(query(&home, "select id from kept"), "7");
    fs::remove_file(place).unwrap();
    up.down();
}

/// One WAL sender must keep up with all writing clients. A writer leads its own session, and must
/// still exit if it is frozen when its cluster is killed.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE and root"]
fn wal_senders_and_writers_get_scheduling_priority() {
    require::root();
    require::postgres();
    let up = Up::start_as(&directory("pg-priority"), &["--postgres", "--readers", "1"]);
    let home = up.directory.clone();
    // Returns a field of `/proc/PID/stat`, counted from the state.
    let field = |process: &str, index: usize| {
        let words = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
        Some(words.rsplit_once(") ")?.1.split(' ').nth(index)?.to_string())
    };
    let sender = "select coalesce(max(pid), 0) from pg_stat_replication";
    let goes_first = || field(&query(&home, sender), 16).as_deref() == Some("-10");
    wait_until("the WAL sender has priority", goes_first);
    kill_primary(&up);
    wait_until("the new WAL sender has priority", goes_first);
    query(&home, "select 1");
    let (file, name) = (up.file(), active_writer(&home).unwrap());
    let writer = file.writers().find(|writer| writer.name == name).unwrap().pid;
    let number = writer.unwrap().to_string();
    assert_eq!(field(&number, 3).unwrap(), number, "it leads a session");
    signal("-STOP", writer);
    drop(up);
    wait_until("it has ended", || field(&number, 0).is_none_or(|state| state == "Z"));
}
