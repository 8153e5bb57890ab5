//! Instance sizes, `quorate pg resize`, and autoscaling.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorate_postgres::instance::Capacity;
use serde_json::Value;

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{Psql, active_writer, query, query_replica, status};
use crate::support::{
    PROGRAM, directory, fail, http, require, run, signal, succeed, text, wait_long_until,
};

/// Uses one CPU until its session is terminated, or the test has failed.
const SPIN: &str = "do $$ begin while clock_timestamp() < now() + '2 min' loop end loop; end $$";

/// Returns a command for the binary. With cgroup v2, it sets limits only in a cgroup of its own.
fn with_own_cgroup() -> Command {
    if !fs::exists("/sys/fs/cgroup/cgroup.controllers").unwrap() {
        return Command::new(PROGRAM);
    }
    let mut command = Command::new(require::program("systemd-run"));
    command.args(["--quiet", "--scope", "--property=Delegate=yes", PROGRAM]);
    command
}

fn start(name: &str, options: &[&str]) -> Up {
    let home = directory(name);
    let mut command = with_own_cgroup();
    command.args(["up", "--json", "--postgres=0", "--readers-port=0", "--dir", text(&home)]);
    command.args(options);
    let up = Up::spawn(&home, command);
    wait_long_until("the primary has its size", || !instance(&up).is_null());
    up
}

fn instance(up: &Up) -> Value {
    status(&up.directory)["instance"].clone()
}

fn resize(up: &Up, arguments: &[&str]) -> Value {
    let common = ["pg", "resize", "--json", "--dir", text(&up.directory)];
    serde_json::from_slice(&succeed(&[&common, arguments].concat()).stdout).unwrap()
}

/// Returns the cgroup of a process that has its memory controller.
fn cgroup(pid: &str) -> String {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let find = |prefix| groups.lines().find_map(|it| Some(it.split_once(prefix)?.1.to_string()));
    find(":memory:").or_else(|| find("0::")).unwrap()
}

/// Returns the file with the limit at which the kernel kills the process.
fn limit_file(pid: &str) -> PathBuf {
    let group = cgroup(pid);
    let files = [format!("memory{group}/memory.limit_in_bytes"), format!(".{group}/memory.max")];
    files
        .map(|it| PathBuf::from("/sys/fs/cgroup").join(it))
        .into_iter()
        .find(|it| it.exists())
        .unwrap()
}

fn require_cgroup(up: &Up) {
    let instance = instance(up);
    assert_eq!(instance["is_enforced"], true, "this test needs a delegated cgroup: {instance}");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and a delegated cgroup"]
fn a_resize_restarts_only_for_shared_buffers() {
    require::postgres();
    let up = start("scaling-resize", &["--size=1cpu,1GB", "--readers=1"]);
    let (home, first) = (&up.directory, active_writer(&up.directory));
    let settings =
        "select current_setting('shared_buffers'), current_setting('effective_cache_size')";
    let mut session = Psql::connect(home);
    assert_eq!(session.query(settings).as_deref(), Some("256MB|768MB"));
    let pid = session.query("select pg_backend_pid()").unwrap();
    require_cgroup(&up);
    let limit = limit_file(&pid);
    let limit_is = |bytes: u64| fs::read_to_string(&limit).unwrap().trim() == bytes.to_string();
    assert!(limit_is(1 << 30));
    let writer = up.file().writers().find(|it| Some(&it.name) == first.as_ref()).unwrap().pid;
    assert!(cgroup(&pid) != cgroup(&writer.unwrap().to_string()));

    let saved = fs::read_to_string(home.join("database.toml")).unwrap();
    let too_many = format!("{}cpu,1GB", Capacity::of_machine().cpus() + 1.0);
    for (arguments, cause) in [
        (&["1cpu,2GB..1cpu,1GB"][..], "above the maximum"),
        (&["1cpu,900TB"], "larger than this machine"),
        (&[&too_many], "larger than this machine"),
        (&["--replica-size=1cpu,900TB"], "larger than this machine"),
        (&["--replica-size=reader7=1cpu,1GB"], "no replica `reader7`"),
        (&["--replica-count=3..2"], "above the maximum"),
        (&["auto", "--replica-count=1..2"], "needs a size"),
        (&["--replica-count=auto"], "such as 1..4"),
        (&["large"], "not a size"),
    ] {
        let output = run(&[&["pg", "resize", "--dir", text(home)], arguments].concat());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(cause), "{error}");
    }
    assert_eq!(fs::read_to_string(home.join("database.toml")).unwrap(), saved);

    // Its shared buffers are half of the minimum, as large as before.
    assert!(resize(&up, &["0.5cpu,512MB..1cpu,2GB"])["switchover"].is_null());
    wait_long_until("it has reloaded", || session.query(settings).unwrap() == "256MB|1536MB");
    assert!(limit_is(2 << 30));

    // The server must survive a size that its sessions and its shared buffers do not fit into.
    session.query("select length(set_config('test.big', repeat('x', 200000000), false))").unwrap();
    let primary = resize(&up, &["1cpu,256MB", "--no-restart"])["primary"].clone();
    assert_eq!(primary["needs_restart"], true);
    let fill = "create table rows as select 7; create unlogged table big (t text) \
        with (fillfactor = 10); insert into big select repeat('x', 800) \
        from generate_series(1, 30000)";
    session.query(&format!("{fill}; drop table big; select 1")).unwrap();
    assert!(!limit_is(256 << 20));

    wait_long_until("there is a standby", || has_standby(&up));
    let resized = resize(&up, &["1cpu,512MB", "--replica-size=reader1=1cpu,2GB"]);
    assert_eq!(resized["switchover"]["from"].as_str(), first.as_deref());
    assert_eq!(resized["primary"]["needs_restart"], false);
    assert_eq!(query(home, &format!("{settings}, count(*) from rows")), "128MB|384MB|1");
    wait_long_until("the replica is replaced", || query_replica(home, settings) == "512MB|1536MB");
    wait_long_until("the old cgroup is gone", || !limit.exists());

    query(home, "alter system set shared_buffers = '128MB'");
    assert_eq!(resize(&up, &["1cpu,1GB"])["primary"]["needs_restart"], false);
    query(home, "alter system reset shared_buffers");
    assert_eq!(resize(&up, &["1cpu,2GB", "--no-restart"])["primary"]["needs_restart"], true);

    let (_, metrics) = http::get(&up.page(), "/metrics");
    assert!(metrics.contains("quorate_postgres_capacity_cpus{server=\"primary\"} 1"), "{metrics}");
    wait_long_until("usage is recorded", || {
        status(home)["usage"]["day"]["memory_gib_seconds"].as_f64() > Some(0.0)
    });
    assert!(status(home)["storage"]["database_bytes"].as_u64() > Some(20 << 20));
    wait_long_until("there is a standby", || has_standby(&up));
    assert!(resize(&up, &["auto"])["primary"].is_null());
    up.down();
}

/// With cgroup v1, a limit at the current capacity would kill this session.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE and a delegated cgroup"]
fn a_burst_raises_the_capacity_and_drops_no_session() {
    require::postgres();
    let up = start("scaling-burst", &["--size=0.1cpu,256MB..1cpu,2GB", "--no-standby"]);
    let mut session = Psql::connect(&up.directory);
    let grow = "select length(set_config('test.big', repeat('x', 300000000), false))";
    assert_eq!(session.query(grow).as_deref(), Some("300000000"));
    wait_long_until("its memory has grown", || {
        instance(&up)["memory_bytes"].as_u64() > Some(400_000_000)
    });
    assert!(instance(&up)["cpus"].as_f64() > Some(0.1));
    assert_eq!(session.query("select 1").as_deref(), Some("1"));

    // Beyond the maximum, the status must say why the server has restarted.
    drop(session);
    require_cgroup(&up);
    resize(&up, &["1cpu,512MB"]);
    assert_eq!(Psql::connect(&up.directory).query(&grow.replace("300", "900")), None);
    wait_long_until("it is reported", || {
        instance(&up)["problem"].as_str().is_some_and(|it| it.contains("out of memory"))
    });
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn replicas_are_added_for_load_and_drained_before_their_removal() {
    require::postgres();
    let options = ["--size=1cpu,1GB", "--replica-size=0.1cpu,512MB", "--replica-count=1..2"];
    let up = start("scaling-replicas", &options);
    let home = &up.directory;
    let has_open = |count| {
        let servers = status(home)["readers"]["servers"].as_array().unwrap().clone();
        servers.len() == count && servers.iter().all(|it| it["answers"] == true)
    };
    wait_long_until("the minimum is reached", || has_open(1));
    let mut busy = Psql::connect_as(home, &["--read-only"]);
    let pid = busy.query("select pg_backend_pid()").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| busy.query(SPIN));
        wait_long_until("a replica is added", || has_open(2));
        signal("-TERM", pid.parse().ok());
    });
    assert!(fail(&["pg", "reader", "add", "--dir", text(home)]).contains("set to 1..2"));
    let on_second = |session: &mut Psql| {
        session.query("begin; show data_directory").unwrap().contains("reader2")
    };
    let mut sessions = std::iter::repeat_with(|| Psql::connect_as(home, &["--read-only"])).take(20);
    let mut session = sessions.find_map(|mut it| on_second(&mut it).then_some(it)).unwrap();
    // An edit that waits for a restart must survive a resize of something else.
    let file = home.join("database.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("1cpu,1GB", "1cpu,3GB")).unwrap();
    assert_eq!(resize(&up, &["--replica-count=1"])["compute"]["size"], "1cpu,1GB");
    assert!(fs::read_to_string(&file).unwrap().contains("1cpu,3GB"));
    wait_long_until("it drains", || status(home)["readers"]["draining"][0] == "reader2");
    wait_long_until("it gets no new sessions", || {
        (0..3).all(|_| query_replica(home, "show data_directory").contains("reader1"))
    });
    assert_eq!(up.status()["verdict"]["mood"], "good");
    assert_eq!(status(home)["readers"]["draining"][0], "reader2");
    assert_eq!(session.query("select 1; commit").as_deref(), Some("1"));
    drop(session);
    wait_long_until("it is removed", || status(home)["readers"]["draining"].is_null());
    assert!(has_open(1));
    up.down();
}
