//! Crashed backends, replicas that wait to start, long transactions on replaced servers, the
//! working set that a replica passes to a new primary, and reads on the standby.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;

use quorate_postgres::State;
use quorate_spec::reports::Reports;
use serde_json::json;

use crate::support::cluster::Up;
use crate::support::postgres::{
    Psql, active_writer, kill_primary, query, query_replica, restore_point, status,
};
use crate::support::{
    PROGRAM, Process, TIMEOUT, directory, require, run, signal, succeed, text, wait_until,
};

/// Kills a backend, and waits until its server has been started again.
fn crash_backend(home: &Path, options: &[&str]) {
    let started = "select pg_postmaster_start_time()";
    let mut victim = Psql::connect_as(home, options);
    let before = victim.query(started).unwrap();
    signal("-KILL", victim.query("select pg_backend_pid()").unwrap().parse().ok());
    wait_until("the server is restarted", || {
        Psql::connect_as(home, options).query(started).is_some_and(|it| it != before)
    });
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn crashes_are_not_delayed_and_a_waiting_replica_is_explained() {
    require::postgres();
    let up = Up::start_as(&directory("pg-waiting"), &["--postgres", "--no-standby"]);
    let home = up.directory.clone();
    query(&home, "create table rows(id int)");
    (0..3).for_each(|_| crash_backend(&home, &[]));
    let log = fs::read_to_string(home.join("writer/messages.txt")).unwrap();
    assert!(log.contains("PostgreSQL exited") && !log.contains("retry_seconds"), "{log}");

    let mut blocker = Psql::connect(&home);
    let overflow = "begin; do $$ begin for i in 1..100 loop begin insert into rows values (i); \
                    exception when others then null; end; end loop; end $$; checkpoint; \
                    select pg_backend_pid()";
    let pid: u32 = blocker.query(overflow).unwrap().parse().unwrap();
    let mut add = Process::start(&["pg", "reader", "add", "--dir", text(&home)]);
    let mut progress = BufReader::new(add.0.stderr.take().unwrap()).lines();
    assert!(progress.any(|line| line.unwrap().contains(&format!("pid {pid}"))));
    let replica = || status(&home)["readers"]["servers"][0].clone();
    let waiting = &replica()["waiting"];
    assert_eq!((&waiting["reason"], &waiting["pids"]), (&json!("transactions"), &json!([pid])));
    blocker.query("commit; select 1").unwrap();
    assert!(add.0.wait().unwrap().success());
    assert!(replica()["waiting"].is_null());

    crash_backend(&home, &["--read-only"]);
    assert_eq!(query_replica(&home, "select count(*), pg_is_in_recovery() from rows"), "100|t");
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn one_process_serves_reads_becomes_the_primary_and_serves_reads_again() {
    require::postgres();
    let up = Up::start_as(&directory("pg-standby-reads"), &["--postgres", "--standby-reads"]);
    let home = up.directory.clone();
    let pid = || up.file().writers().find(|writer| writer.name == "standby").unwrap().pid;
    let serves_reads = |name: &str, rows: &str| {
        wait_until(&format!("{name} serves reads"), || {
            let servers = status(&home)["readers"]["servers"].clone();
            let own = query_replica(&home, "select count(*), pg_is_in_recovery() from rows");
            servers[0]["name"] == name && servers[1].is_null() && own == format!("{rows}|t")
        });
    };
    query(&home, "create table rows as select 1 id");
    serves_reads("standby", "1");
    let first = pid();
    let removal = run(&["pg", "reader", "remove", "standby", "--dir", text(&home)]);
    assert!(String::from_utf8_lossy(&removal.stderr).contains("`standby_reads`"), "{removal:?}");

    kill_primary(&up);
    query(&home, "insert into rows values (2)");
    assert_eq!(active_writer(&home).unwrap(), "standby");
    serves_reads("writer", "2");
    assert_eq!(query(&home, "select application_name from pg_stat_replication"), "standby");

    signal("-STOP", first);
    wait_until("it is fenced", || active_writer(&home).is_some_and(|name| name == "writer"));
    query(&home, "insert into rows values (3)");
    signal("-CONT", first);
    serves_reads("standby", "3");
    assert_eq!(pid(), first);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_transaction_outlives_the_replacement_of_its_server() {
    require::postgres();
    let up = Up::start_as(&directory("pg-draining"), &["--postgres"]);
    let home = up.directory.clone();
    query(&home, "create table cold as select generate_series(1, 100000) id");
    query(&home, "create table filler(id int); checkpoint");
    let path = home.join("own.log");
    let mut command = Command::new(PROGRAM);
    command.args(["pg", "reader", "run", "own", "--snapshot-age=1000", "--drain-grace=0"]);
    command.args(["--dir", text(&home)]).stderr(File::create(&path).unwrap());
    let process = Process(command.spawn().unwrap());
    let logged = |event: &str| fs::read_to_string(&path).unwrap().matches(event).count();
    let write_until = |event: &str, count: usize| {
        wait_until(event, || {
            query(&home, "insert into filler select generate_series(1, 20000); checkpoint");
            logged(event) >= count
        });
    };
    wait_until("the replica is open", || logged("the replica accepts connections") == 1);

    let [mut long, mut idle] = [(); 2].map(|()| Psql::connect_as(&home, &["--read-only"]));
    let idle_pid = idle.query("select pg_backend_pid()").unwrap();
    assert_eq!(long.query("begin; select pg_is_in_recovery()").unwrap(), "t");
    write_until("the replica accepts connections", 2);
    // The second server is due too, but has no free slot for its replacement.
    query(&home, "insert into filler select generate_series(1, 300000); checkpoint");
    assert_eq!(logged("the replica accepts connections"), 2);
    wait_until("the idle session is closed", || !Path::new("/proc").join(&idle_pid).exists());
    assert_eq!(long.query("select sum(id) from cold").unwrap(), "5000050000");

    kill_primary(&up);
    query(&home, "insert into cold values(0)");
    wait_until("the draining server follows the new primary", || {
        long.query("select count(*) from cold").unwrap() == "100001"
    });
    let servers = Reports::ask(&up.file()).replica_servers("own");
    let states = Vec::from_iter(servers.iter().map(|server| server.report.state().unwrap()));
    assert_eq!(
        states,
        [State { is_open: false, ..states[1] }, State { is_open: true, ..states[0] }]
    );

    // A crash of the current server leaves the draining one alone.
    crash_backend(&home, &["--read-only"]);
    assert_eq!(long.query("select count(*) from cold").unwrap(), "100001");

    let point = restore_point(&home, "insert into filler values(0)");
    query(&home, "insert into cold values(0)");
    succeed(&["pg", "backtrack", "--dir", text(&home), "--to", &point]);
    wait_until("the backtrack is noticed", || logged("the replaced server was stopped") == 1);
    assert_eq!(long.query("select 1"), None);

    // A replaced server exits with its last client, although Quorate's session is still open.
    write_until("the replaced server has no sessions left", 1);
    drop(process);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_new_primary_loads_the_working_set_of_a_replica() {
    require::postgres();
    let up = Up::start_as(&directory("pg-working-set"), &["--postgres"]);
    let home = up.directory.clone();
    for table in ["hot", "cold"] {
        query(&home, &format!("create table {table} as select generate_series(1, 100000) id"));
    }
    query(&home, "vacuum freeze");
    query(&home, "checkpoint");
    succeed(&["pg", "reader", "add", "--dir", text(&home)]);
    let scan = |table: &str| format!("select sum(id), pg_is_in_recovery() from {table}");
    wait_until("the replica is used", || query_replica(&home, &scan("hot")) == "5000050000|t");
    let (path, extents) = (
        query(&home, "select pg_relation_filepath('hot')"),
        query(&home, "select (pg_relation_size('hot') + 65535) / 65536").parse::<usize>().unwrap(),
    );
    wait_until("the replica has published the table", || {
        let set = fs::read_to_string(home.join("reader1/working-set.txt")).unwrap_or_default();
        let of_table = set.lines().find_map(|line| line.strip_prefix(&format!("{path} ")));
        of_table.is_some_and(|line| line.split(' ').count() == extents)
    });

    query(&home, "copy (select where false) to program 'rm -f ../working-set.txt'");
    // As on another machine.
    fs::remove_dir_all(home.join("mirror")).unwrap();
    succeed(&["pg", "switch", "--dir", text(&home)]);
    let log = home.join(active_writer(&home).unwrap()).join("messages.txt");
    wait_until("the working set is loaded", || {
        fs::read_to_string(&log).unwrap().contains("working set loaded")
    });
    let (mut writer, mut psql) = (up.file().connect(TIMEOUT).unwrap(), Psql::connect(&home));
    let mut volume_reads = |table: &str| {
        let before = writer.status().unwrap().totals.reads;
        assert_eq!(psql.query(&scan(table)).unwrap(), "5000050000|f");
        writer.status().unwrap().totals.reads - before
    };
    // Each table has 443 pages. Catalogs and background processes cause some reads too.
    let (cold, hot) = (volume_reads("cold"), volume_reads("hot"));
    assert!(cold >= 400 && hot < 200, "cold: {cold}, hot: {hot}");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE and root"]
fn a_replica_that_starts_on_a_full_disk_says_so() {
    require::root();
    require::postgres();
    let up = Up::start_as(&directory("pg-replica-full"), &["--postgres"]);
    let home = up.directory.clone();
    let disk = home.join("reader1");
    let shell = |script: &str| Command::new("sh").args(["-c", script]).arg(&disk).status().unwrap();
    assert!(shell("mkdir \"$0\" && mount -t tmpfs -o size=1m,mode=700 tmpfs \"$0\"").success());
    assert!(!shell("cat /dev/zero >\"$0/ballast\" 2>/dev/null").success());
    let add = Process::start(&["pg", "reader", "add", "--dir", text(&home)]);
    let mut problem = json!(null);
    wait_until("its start fails", || {
        problem = status(&home)["readers"]["servers"][0]["problem"].clone();
        !problem.is_null()
    });
    drop(add);
    up.down();
    assert!(shell("umount \"$0\"").success());
    assert!(problem.to_string().contains("replica's directory is full"), "{problem}");
}
