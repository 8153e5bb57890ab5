//! Failover, backtrack, startup errors and read replicas.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use quorate_postgres::postmaster;
use quorate_spec::cluster;
use quorate_volume::cluster_file;
use serde_json::Value;

use crate::support::cluster::{Up, has_standby};
use crate::support::mount::Mounted;
use crate::support::postgres::{
    Psql, active_writer, kill_primary, preload_and_remove, query, query_replica, reserved_ports,
    restore_point, status,
};
use crate::support::{
    PROGRAM, Process, SetOnDrop, directory, fail, require, signal, succeed, text, wait_until,
};

/// Returns each replica's name, and whether it accepts connections.
fn readers(home: &Path) -> Vec<(String, bool)> {
    let printed = succeed(&["pg", "reader", "list", "--json", "--dir", text(home)]);
    let printed: Value = serde_json::from_slice(&printed.stdout).unwrap();
    let reader =
        |it: &Value| (it["name"].as_str().unwrap().to_string(), it["is_open"].as_bool().unwrap());
    printed["servers"].as_array().unwrap().iter().map(reader).collect()
}

/// Signals the process of a replica that the cluster runs.
fn signal_reader(how: &str, home: &Path, name: &str) {
    let own = format!("pg reader run {name} --leashed --dir {}", text(home));
    let is_own = |process: &std::fs::DirEntry| {
        let command = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command).replace('\0', " ").contains(&own)
    };
    let process = std::fs::read_dir("/proc").unwrap().flatten().find(is_own).unwrap();
    signal(how, process.file_name().to_str().unwrap().parse().ok());
}

/// Backends notice a dead postmaster only between statements. One that kept committing would
/// corrupt the next server's files.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_killed_postmaster_leaves_no_backend_running() {
    require::postgres();
    let up = Up::start_as(&directory("postgres-orphans"), &["--postgres"]);
    let home = up.directory.clone();
    query(&home, "create table rows(id int)");
    let writer = active_writer(&home).unwrap();
    let data = up.file().files_of(&writer).join("data");
    let process = || {
        let words = std::fs::read_to_string(data.join("postmaster.pid")).unwrap_or_default();
        words.lines().next().and_then(|line| line.parse::<u32>().ok())
    };
    // Temporary files stay on local disk.
    let temporary = std::fs::read_link(data.join("base/pgsql_tmp")).unwrap();
    assert!(temporary.starts_with("/var/tmp") && temporary.is_dir(), "{temporary:?}");
    query(&home, "select count(*) from generate_series(1, 1000000)");
    let (mut busy, first) = (Psql::connect(&home), process());
    let session = busy.query("select pg_backend_pid()").unwrap();
    let loops = "do $$ begin loop insert into rows values (1); commit; end loop; end $$";
    writeln!(busy.input, "{loops};").unwrap();
    wait_until("the session commits", || query(&home, "select count(*) from rows") != "0");
    // A leftover recovery target must not apply to crash recovery.
    query(&home, "alter system set recovery_target_time = '2020-01-01'");
    signal("-STOP", first);
    let shown = status(&home);
    assert!(shown["error"].as_str().unwrap().contains("is not responding"), "{shown}");
    signal("-KILL", first);
    wait_until("the next server takes connections", || {
        process().is_some_and(|it| Some(it) != first)
    });
    let count = query(&home, "select count(*) from rows");
    assert!(!Path::new("/proc").join(session).exists(), "the session goes on");
    assert_eq!(busy.query("select 1"), None, "its client is told");
    assert_eq!(query(&home, "select count(*) from rows"), count);
    assert_eq!(active_writer(&home), Some(writer), "no failover was needed");
    up.down();
    assert!(!temporary.exists(), "{temporary:?} is left");
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn committed_rows_survive_failovers() {
    require::postgres();
    let up = Up::start_as(&directory("postgres"), &reserved_ports().each_ref().map(String::as_str));
    let home = up.directory.clone();
    query(&home, "create table rows(id bigint primary key, padding text)");
    let (is_done, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let acknowledged = Arc::new(Mutex::new(Vec::new()));
    let writing = {
        let (is_done, count, acknowledged) = (is_done.clone(), count.clone(), acknowledged.clone());
        let home = home.clone();
        thread::spawn(move || {
            let mut id = 0_u64;
            while !is_done.load(Ordering::SeqCst) {
                let mut psql = Psql::connect(&home);
                while !is_done.load(Ordering::SeqCst) {
                    id += 1;
                    let insert =
                        format!("insert into rows values({id}, repeat('x', 500)) returning id");
                    if psql.query(&insert) != Some(id.to_string()) {
                        break;
                    }
                    acknowledged.lock().unwrap().push(id);
                    count.fetch_add(1, Ordering::SeqCst);
                }
            }
        })
    };
    let wait_for_writes = || {
        let before = count.load(Ordering::SeqCst);
        wait_until("rows are written", || count.load(Ordering::SeqCst) > before + 200);
    };
    for how in ["-KILL", "-STOP", "-KILL"] {
        wait_for_writes();
        let name = active_writer(&home).unwrap();
        let file = up.file();
        let writer = file.writers().find(|writer| writer.name == name).unwrap().pid;
        let sockets = quorate_spec::database::sockets(&file, &name);
        assert!(postmaster::is_running(&sockets));
        signal(how, writer);
        wait_until("the primary has failed over", || {
            active_writer(&home).is_some_and(|other| other != name)
        });
        wait_until("the old server answers on no path", || !postmaster::is_running(&sockets));
        wait_for_writes();
        if how == "-STOP" {
            signal("-CONT", writer);
        }
        wait_until("there is a standby writer", || {
            let status = up.status();
            status["others"].as_array().unwrap().iter().any(|other| other["stands_by"] == true)
        });
    }
    is_done.store(true, Ordering::SeqCst);
    writing.join().unwrap();
    let found = query(&home, "select string_agg(id::text, ' ' order by id) from rows");
    let found: std::collections::BTreeSet<u64> =
        found.split(' ').map(|id| id.parse().unwrap()).collect();
    let acknowledged = acknowledged.lock().unwrap();
    let lost: Vec<&u64> = acknowledged.iter().filter(|id| !found.contains(id)).collect();
    assert!(lost.is_empty(), "{} of {} are lost: {lost:?}", lost.len(), acknowledged.len());
    query(&home, "create extension amcheck");
    let index = "select bt_index_check(indexrelid, true) from pg_index i join pg_class c on \
                 c.oid = indexrelid join pg_am a on a.oid = relam where amname = 'btree'";
    query(&home, index);

    // A switchover, then a backtrack.
    let name = active_writer(&home);
    succeed(&["pg", "switch", "--dir", text(&home)]);
    assert_ne!(active_writer(&home), name);
    let count = query(&home, "select count(*) from rows");
    let insert = "insert into rows values(-1) on conflict do nothing";
    let moment = restore_point(&home, &format!("{insert}; delete from rows where id = -1"));
    query(&home, "drop table rows");
    succeed(&["pg", "backtrack", "--to", &moment, "--dir", text(&home)]);
    query(&home, "delete from rows where id = -1");
    assert_eq!(query(&home, "select count(*) from rows"), count);

    // The database survives a clean restart.
    up.down();
    let up = Up::start_as(&home, &[]);
    let count = query(&home, "select count(*) from rows");
    assert_eq!(count, found.len().to_string());
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_database_backtracks_to_just_before_a_mistake() {
    require::postgres();
    let up = Up::start_as(&directory("postgres-mistake"), &["--postgres"]);
    let home = up.directory.clone();
    query(&home, "create table rows(id int)");
    let drop_it = || {
        // Wait for a restore point at which the table exists.
        restore_point(&home, "select txid_current()");
        let before = query(&home, "select clock_timestamp()");
        query(&home, "drop table rows");
        before
    };
    let backtrack = ["pg", "backtrack", "--dir", text(&home), "--to"];
    for _ in 0..2 {
        succeed(&[&backtrack[..], &[&drop_it()]].concat());
        assert_eq!(query(&home, "select count(*) from rows"), "0");
    }

    // Without a write quorum, a backtrack is refused before it disconnects any client.
    succeed(&["repair", "--pause", "--dir", text(&home)]);
    let nodes: Vec<Option<u32>> = up.file().nodes.iter().take(3).map(|node| node.pid).collect();
    let mut client = Psql::connect(&home);
    assert_eq!(client.query("select 7").unwrap(), "7");
    nodes.iter().for_each(|pid| signal("-STOP", *pid));
    wait_until("the outage is reported", || status(&home)["takes_writes"] == false);
    let printed = fail(&["pg", "backtrack", "--ago", "1", "--dir", text(&home)]);
    nodes.iter().for_each(|pid| signal("-CONT", *pid));
    assert!(printed.contains("Writes blocked"), "{printed}");
    assert_eq!(client.query("select 8").unwrap(), "8", "the client was cut off");
    up.down();
}

/// They only lose their connection. A read error would suggest corruption.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn clients_see_no_io_errors_during_a_backtrack() {
    require::postgres();
    let up = Up::start_as(&directory("postgres-lost"), &["--postgres"]);
    let home = up.directory.clone();
    // The table exceeds `shared_buffers`, so each query reads files.
    query(&home, "alter system set shared_buffers = '1MB'");
    query(&home, "create table rows as select repeat('x', 1000) x from generate_series(1, 5000)");
    let point = restore_point(&home, "select txid_current()");
    succeed(&["pg", "backtrack", "--to", &point, "--dir", text(&home)]);
    assert_eq!(query(&home, "show shared_buffers"), "1MB");

    let is_done = AtomicBool::new(false);
    let printed = Mutex::new(String::new());
    thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        for _ in 0..12 {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    let many = "select sum(length(x)) from rows;".repeat(20);
                    let mut command = Command::new(PROGRAM);
                    command.args(["pg", "psql", "--dir", text(&home), "--", "-qAtX", "-c", &many]);
                    let said_now = command.output().unwrap().stderr;
                    printed.lock().unwrap().push_str(&String::from_utf8_lossy(&said_now));
                }
            });
        }
        for _ in 0..2 {
            thread::sleep(std::time::Duration::from_secs(2));
            succeed(&["pg", "backtrack", "--ago", "1", "--dir", text(&home)]);
        }
    });
    let printed = printed.into_inner().unwrap();
    assert!(printed.contains("closed the connection"), "nobody was cut off: {printed}");
    assert!(
        !printed.contains("could not read") && !printed.contains("rror:  could not"),
        "{printed}"
    );
    assert!(!printed.contains("Input/output error"), "{printed}");
    up.down();
}

/// The writer must not wait forever for the dead nodes.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn initialization_stops_when_the_cluster_is_killed() {
    require::postgres();
    let home = directory("postgres-making");
    let up = Up::start_as(&home, &reserved_ports().each_ref().map(String::as_str));
    let writer = up.file().writer.pid.unwrap();
    let making = home.join("writer/messages.txt");
    wait_until("the volume is open", || {
        std::fs::read_to_string(&making).is_ok_and(|printed| printed.contains("volume opened"))
    });
    let pid = cluster::running(&home).unwrap().and_then(|pid| u32::try_from(pid).ok());
    signal("-KILL", pid);
    wait_until("its writer has ended", || !Path::new("/proc").join(writer.to_string()).exists());
}

/// `pg password` makes the database accept the password in the file.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_lost_password_can_be_reset() {
    require::postgres();
    let home = directory("postgres-password");
    let up = Up::start_as(&home, &reserved_ports().each_ref().map(String::as_str));
    // Wait until the database is up.
    assert_eq!(query(&home, "select 6"), "6");
    let secret = home.join("postgres.password");
    std::fs::remove_file(&secret).unwrap();
    let printed = fail(&["pg", "psql", "--dir", text(&home), "-c", "select 1"]);
    assert!(printed.contains("`quorate pg password --dir "), "{printed}");
    succeed(&["pg", "password", "--dir", text(&home)]);
    assert_eq!(query(&home, "select 7"), "7");
    std::fs::write(&secret, "it's mine\n").unwrap();
    succeed(&["pg", "password", "--dir", text(&home)]);
    assert_eq!(query(&home, "select 8"), "8");
    up.down();
}

/// A killed cluster also leaves no process or mount behind.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn refused_commands_explain_why_and_change_nothing() {
    require::postgres();
    let home = directory("postgres-wrong");
    // A volume with raw pages is refused, and keeps them.
    let pages = directory("postgres-pages");
    let up = Up::start(&pages);
    succeed(&["write", "7", "mine", "--dir", text(&pages)]);
    up.down();
    let refused = fail(&["up", "--postgres", "--dir", text(&pages)]);
    assert!(refused.contains("holds raw pages"), "{refused}");
    let up = Up::start(&pages);
    assert!(succeed(&["read", "7", "--dir", text(&pages)]).stdout.starts_with(b"mine"));
    up.down();

    // So is a volume with other files.
    let files = directory("postgres-files");
    let up = Up::start_as(&files, &["--no-standby"]);
    let at = directory("postgres-wrong-files");
    let mounted = Mounted::new(&up, &at);
    std::fs::write(at.join("file"), "here first").unwrap();
    mounted.unmount();
    up.down();
    let refused = fail(&["up", "--postgres", "--dir", text(&files)]);
    assert!(refused.contains("holds files of `quorate mount`"), "{refused}");
    let up = Up::start(&files);
    let mounted = Mounted::new(&up, &at);
    assert_eq!(std::fs::read(at.join("file")).unwrap(), b"here first");
    mounted.unmount();
    up.down();

    let up = Up::start_as(&home, &reserved_ports().each_ref().map(String::as_str));
    query(&home, "create table rows(id int)");
    wait_until("there is a restore point", || status(&home)["oldest"]["lsn"].as_u64().is_some());
    let mut client = Psql::connect(&home);
    assert_eq!(client.query("select 7").unwrap(), "7");
    let young =
        fail(&["pg", "backtrack", "--to", "2001-01-01T00:00:00+01:00", "--dir", text(&home)]);
    assert!(young.contains("no restore point at or before"), "{young}");
    let now = fail(&["pg", "backtrack", "--ago", "0", "--dir", text(&home)]);
    assert!(now.contains("the target is the current time"), "{now}");
    let removal = ["pg", "psql", "--dir", text(&home), "--read-only", "-c", "drop table rows"];
    assert!(fail(&removal).contains("read-only transaction"), "no reader is there to refuse it");
    let refused = fail(&["pg", "backtrack", "--to", "999999999", "--dir", text(&home)]);
    assert!(refused.contains("beyond the end of the volume"), "{refused}");
    assert_eq!(client.query("select 8").unwrap(), "8", "the client was cut off");

    // When the supervisor is killed, the writers exit at once. The next start recovers.
    let file = up.file();
    let writers: Vec<u32> = file.writers().filter_map(|writer| writer.pid).collect();
    let log = home.join(active_writer(&home).unwrap()).join("postgres.log");
    let logged_before = std::fs::read_to_string(&log).unwrap().len();
    signal("-KILL", cluster::running(&home).unwrap().map(i32::cast_unsigned));
    let is_there = |pid: &u32| Path::new("/proc").join(pid.to_string()).join("exe").exists();
    wait_until("the writers have ended", || !writers.iter().any(is_there));
    // A clean shutdown would wait for the nodes, which have exited too.
    let logged = std::fs::read_to_string(&log).unwrap().split_off(logged_before);
    assert!(!logged.contains("fast shutdown request"), "{logged}");
    drop(up);
    let up = Up::start_as(&home, &[]);
    assert_eq!(query(&home, "select count(*) from rows"), "0");

    up.down();
    assert!(!file.mounts().exists(), "{} is left", file.mounts().display());
}

/// Without a backtrack history, nothing keeps an abandoned point. Silently choosing another one
/// would discard the data that the user wants back.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_backtrack_to_an_abandoned_point_is_refused() {
    require::postgres();
    let windows = ["--backtrack-window-lsns", "400000", "--backtrack-window", "0s"];
    let ports = reserved_ports();
    let options = [&ports.each_ref().map(String::as_str)[..], &windows].concat();
    let up = Up::start_as(&directory("postgres-left"), &options);
    let home = up.directory.clone();
    assert_eq!(up.file().backtrack_window_lsns, 400_000);
    query(&home, "create table rows(id int)");
    let there = restore_point(&home, "insert into rows values(1)");
    let left = restore_point(&home, "insert into rows values(2)");
    let noted = std::fs::read_to_string(home.join("moments.txt")).unwrap();
    let time: u64 = noted.lines().last().unwrap().split(' ').next().unwrap().parse().unwrap();
    let before = std::fs::read(home.join("moments.txt")).unwrap();
    let printed = succeed(&["pg", "backtrack", "--no-undo", "--to", &there, "--dir", text(&home)]);
    let printed = String::from_utf8(printed.stdout).unwrap();
    assert!(
        printed.contains(&there) && printed.contains(" s ago") && printed.contains("Z,"),
        "{printed}"
    );
    let time = format!("@{}.{:03}", time / 1000, time % 1000);
    let of_time = ["-u", "-d", &time, "+%FT%T.%3NZ"];
    let of_time = Command::new("date").args(of_time).output().unwrap().stdout;
    let of_time = String::from_utf8(of_time).unwrap();
    for gone in [of_time.trim(), &left] {
        let printed = fail(&["pg", "backtrack", "--to", gone, "--dir", text(&home)]);
        assert!(
            printed.contains(gone) && printed.contains("was discarded by an earlier backtrack"),
            "{printed}"
        );
    }
    // Simulate a command that was killed before it updated the restore points.
    std::fs::write(home.join("moments.txt"), before).unwrap();
    let printed = fail(&["pg", "backtrack", "--no-undo", "--to", &left, "--dir", text(&home)]);
    assert!(printed.contains("was discarded by an earlier backtrack"), "{printed}");
    assert_eq!(query(&home, "select count(*) from rows where id = 2"), "0");
    up.down();
    // A restart keeps the backtrack window and the client ports.
    let address = up_address(&home);
    let other = std::net::TcpListener::bind(&address).unwrap();
    let printed = fail(&["up", "--dir", text(&home)]);
    assert!(printed.contains(&address) && printed.contains("--postgres=PORT"), "{printed}");
    drop(other);
    let up = Up::start_as(&home, &[]);
    assert_eq!((up.file().backtrack_window_lsns, up_address(&home)), (400_000, address));
    up.down();
}

/// Returns where clients of the database connect.
fn up_address(home: &Path) -> String {
    let file = cluster_file::ClusterFile::load(home).unwrap().unwrap();
    file.postgres.unwrap().to_string()
}

/// SQL cannot change it any more. Retries must not reopen the volume, which would use up the
/// backtrack window.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_setting_that_prevents_startup_can_be_reset() {
    require::postgres();
    let up = Up::start_as(&directory("postgres-setting"), &["--postgres"]);
    let home = up.directory.clone();
    preload_and_remove(&home, "nowhere");
    kill_primary(&up);
    wait_until("the start has failed", || status(&home)["problems"] != serde_json::json!({}));
    let printed = status(&home)["problems"].to_string();
    let advice = format!("pg reset --dir {} shared_preload_libraries", text(&home));
    assert!(printed.contains(&advice), "{printed}");
    let epoch = || up.writer()["epoch"]["counter"].as_u64();
    let before = epoch();
    let problems = || status(&home)["problems"].clone();
    let first = problems();
    assert!(first.to_string().contains("nowhere"), "{first}");
    wait_until("it is tried again", || problems() != first);
    succeed(&["pg", "reset", "shared_preload_libraries", "--dir", text(&home)]);
    assert_eq!(query(&home, "show shared_preload_libraries"), "");
    assert_eq!(problems(), serde_json::json!({}));
    let reset =
        |setting: &[&str]| fail(&[&["pg", "reset", "--dir", text(&home)], setting].concat());
    for (setting, why) in [
        (&["no_such_setting"][..], "is not set"),
        (&["work_mem"], "`work_mem` is not set"),
        (&["work_mem", "--to", "much"], "invalid value"),
    ] {
        let printed = reset(setting);
        assert!(printed.contains(why), "{printed}");
    }
    assert_eq!((before.is_some(), epoch()), (true, before), "another process has the volume");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_version_mismatch_names_the_version_to_install() {
    require::postgres();
    let up = Up::start_as(&directory("postgres-version"), &["--postgres"]);
    let home = up.directory.clone();
    query(&home, "create table rows(id int)");
    let data = up.file().files_of(&active_writer(&home).unwrap()).join("data");
    let of_another = |version: &str| std::fs::write(data.join("PG_VERSION"), version).unwrap();
    let is = std::fs::read_to_string(data.join("PG_VERSION")).unwrap();
    of_another("9.0\n");
    let words = std::fs::read_to_string(data.join("postmaster.pid")).unwrap();
    signal("-KILL", words.lines().next().and_then(|line| line.parse().ok()));
    wait_until("the problem is reported", || {
        status(&home)["problems"].to_string().contains("install version 9.0")
    });
    of_another(&is);
    assert_eq!(query(&home, "select count(*) from rows"), "0");
    up.down();
}

/// A replica must never show abandoned rows, or accept writes.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn replicas_follow_failovers_and_backtracks() {
    require::postgres();
    let up = Up::start_as(&directory("pg-readers"), &["--postgres", "--readers", "1"]);
    let home = up.directory.clone();
    let sees = |expected: &str| {
        let rows = "select string_agg(id::text, ' ' order by id), pg_is_in_recovery() from rows";
        wait_until("a reader shows the rows", || {
            query_replica(&home, rows) == format!("{expected}|t")
        });
    };
    query(&home, "create table rows(id bigint primary key, padding text)");
    query(&home, "insert into rows values(1)");
    sees("1");
    let insert = ["pg", "psql", "--dir", text(&home), "--read-only", "-c", "delete from rows"];
    let refused = Command::new(PROGRAM).args(insert).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("read-only transaction"));

    // The replica's sessions survive a killed or frozen primary.
    let mut client = Psql::connect_to_replica(&home);
    let process = client.query("select pg_backend_pid()").unwrap();
    let file = up.file();
    for (row, how) in [(2, "-KILL"), (3, "-STOP")] {
        wait_until("there is a standby writer", || has_standby(&up));
        let lost = active_writer(&home).unwrap();
        let lost = up.file().writers().find(|writer| writer.name == lost).unwrap().pid;
        signal(how, lost);
        query(&home, &format!("insert into rows values({row})"));
        wait_until("the reader follows the next one", || {
            client.query("select max(id) from rows").unwrap() == row.to_string()
        });
        if how == "-STOP" {
            signal("-CONT", lost);
        }
    }
    assert_eq!(client.query("select pg_backend_pid()").unwrap(), process);

    // A replica stops replaying if its `max_connections` is below the primary's.
    query(&home, "alter system set max_connections = 123");
    wait_until("there is a standby writer", || has_standby(&up));
    succeed(&["pg", "switch", "--dir", text(&home)]);
    query(&home, "insert into rows values(4)");
    wait_until("the reader has the new settings", || {
        query_replica(
            &home,
            "select setting, pg_is_in_recovery() from pg_settings where name = \
            'max_connections'",
        ) == "123|t"
    });
    sees("1 2 3 4");

    // After a backtrack, the replica must discard the abandoned WAL.
    let moment = restore_point(&home, "update rows set id = id");
    query(&home, "insert into rows values(9)");
    sees("1 2 3 4 9");
    succeed(&["pg", "backtrack", "--to", &moment, "--dir", text(&home)]);
    wait_until("its clients are cut off", || client.query("select 1").is_none());
    sees("1 2 3 4");
    query(&home, "insert into rows values(5)");
    sees("1 2 3 4 5");

    succeed(&["pg", "reader", "add", "--dir", text(&home)]);
    // A frozen or killed replica leaves a stale status file, which must not be trusted.
    signal_reader("-STOP", &home, "reader1");
    let shown = status(&home)["readers"]["servers"].clone();
    assert_eq!([&shown[0]["answers"], &shown[1]["answers"]], [false, true], "{shown}");
    sees("1 2 3 4 5");
    signal_reader("-KILL", &home, "reader1");
    succeed(&["pg", "reader", "remove", "reader1", "--dir", text(&home)]);
    assert_eq!(readers(&home), [("reader2".to_string(), true)]);
    sees("1 2 3 4 5");
    up.down();
    assert!(!file.mounts().exists(), "{} is left", file.mounts().display());
}

/// Otherwise a changed password or timeout would stop replication at the next failover.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn changes_to_the_postgres_role_do_not_affect_replicas() {
    require::postgres();
    let up = Up::start_as(&directory("pg-role"), &["--postgres", "--readers", "1"]);
    let home = up.directory.clone();
    query(&home, "create table rows(id bigint)");
    query(&home, "alter role postgres password 'another'");
    succeed(&["pg", "switch", "--dir", text(&home)]);
    std::fs::write(home.join("postgres.password"), "another\n").unwrap();
    query(&home, "insert into rows values(1)");
    let found = "select count(*), pg_is_in_recovery() from rows";
    wait_until("a reader follows", || query_replica(&home, found) == "1|t");
    // Startup options reach the proxy, which rejects this one because it is not an LSN.
    let mut psql = Command::new(PROGRAM);
    psql.env("PGOPTIONS", "-c quorate.at_least=now");
    let options = ["pg", "psql", "--read-only", "--dir", text(&home), "--", "-c", "select 1"];
    let printed = psql.args(options).output().unwrap();
    assert!(String::from_utf8_lossy(&printed.stderr).contains("expected an LSN"), "{printed:?}");
    // The internal role is not available through the client endpoint.
    let mut psql = Command::new("psql");
    let address = up_address(&home);
    let (host, port) = address.split_once(':').unwrap();
    psql.args(["-U", "quorate", "-d", "postgres", "-h", host, "-p", port, "-c", "select 1"]);
    let printed = psql.output().unwrap();
    assert!(
        String::from_utf8_lossy(&printed.stderr).contains("Quorate's internal sessions"),
        "{printed:?}"
    );
    query(&home, "alter role postgres set statement_timeout = 1");
    succeed(&["pg", "switch", "--dir", text(&home)]);
    up.down();
}

/// A replica keeps changes in a local overlay on a pinned snapshot. It reinitializes when the
/// overlay fills up.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_replica_reinitializes_without_downtime() {
    require::postgres();
    let up = Up::start_as(&directory("pg-anew"), &["--postgres"]);
    let home = up.directory.clone();
    query(&home, "create table rows(id bigint primary key, padding text)");
    let run = ["pg", "reader", "run", "own", "--overlay", "16", "--dir", text(&home)];
    let mut reader = Process::start(&run);
    let printed = BufReader::new(reader.0.stderr.take().unwrap());
    let starts = Arc::new(AtomicU64::new(0));
    let counted = starts.clone();
    thread::spawn(move || {
        for line in printed.lines().map_while(Result::ok) {
            if line.contains("the replica accepts connections") {
                counted.fetch_add(1, Ordering::SeqCst);
            }
        }
    });
    wait_until("there is a reader", || starts.load(Ordering::SeqCst) > 0);
    let mut client = Some(Psql::connect_as(&home, &["--read-only"]));
    let (mut id, mut seen) = (0, 0);
    while starts.load(Ordering::SeqCst) < 4 {
        let insert = "insert into rows select id, repeat('x', 500) from generate_series";
        query(&home, &format!("{insert}({}, {}) id", id + 1, id + 2000));
        id += 2000;
        let found = query_replica(&home, "select count(*), pg_is_in_recovery() from rows");
        let (count, is_reader) = found.split_once('|').unwrap();
        assert_eq!(is_reader, "t", "the reader was away");
        let count: u64 = count.parse().unwrap();
        assert!(count >= seen, "{count} rows after {seen}");
        seen = count;
        // The third instance needs the first one's slot, and the first runs while it has clients.
        if let Some(mut kept) = client.take() {
            assert_eq!(kept.query("select 1").unwrap(), "1");
            client = (starts.load(Ordering::SeqCst) < 2).then_some(kept);
        }
    }
    wait_until("the last one is seen", || {
        query_replica(&home, "select count(*) from rows") == id.to_string()
    });
    drop(reader);
    let mounts = up.file().mounts();
    up.down();
    assert!(!mounts.exists(), "{} is left", mounts.display());
}
