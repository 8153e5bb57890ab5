//! Imports of a stock PostgreSQL server that is laid out as on Debian.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::explicit_write)]

use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::{env, fs, thread};

use quorate_postgres::{Programs, chown};
use quorate_runtime::clock::Clock;
use quorate_spec::reports::Reports;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{Psql, client, query, query_replica, restore_point};
use crate::support::{
    PROGRAM, Process, directory, fail, free_port, require, signal, succeed, text, unused_path,
    wait_until,
};

mod logical;

const PASSWORD: &str = r"s3:cr'et\ 7";

/// A server whose superuser is `admin`, and whose configuration is outside its data directory.
struct Source {
    programs: Programs,
    home: PathBuf,
    port: String,
}

impl Source {
    fn create(name: &str) -> Self {
        let programs = Programs::find().unwrap();
        let home = env::temp_dir().join(format!("quorate-{name}-{}", std::process::id()));
        fs::create_dir(&home).unwrap();
        chown(&home, programs.owner()).unwrap();
        let source = Self { programs, home, port: free_port().port().to_string() };
        let (at, port) = (text(&source.home), &source.port);
        source.run("initdb", &["--no-sync", "--username=admin", "--pgdata=data"]);
        for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
            fs::remove_file(source.home.join("data").join(name)).unwrap();
        }
        let settings = format!(
            "data_directory = '{at}/data'\nport = {port}\nlisten_addresses = '127.0.0.1'\n\
             unix_socket_directories = '{at}'\nexternal_pid_file = '{at}/external.pid'\n\
             ssl_cert_file = '{at}/server.crt'\nmax_connections = 150\ninclude 'more.conf'\n"
        );
        let access = "local all all trust\nhost all @refused 127.0.0.1/32 reject\n\
                      host all all all scram-sha-256\nhost replication all all scram-sha-256\n";
        for (name, text) in [
            ("postgresql.conf", &*settings),
            ("more.conf", "work_mem = 7MB\n"),
            ("pg_hba.conf", access),
            ("refused", "one, two"),
            ("pg_ident.conf", "staff /^(.*)@example$ \\1\n"),
        ] {
            fs::write(source.home.join(name), text).unwrap();
        }
        source.start();
        source.query(&format!("alter role admin password '{}'", PASSWORD.replace('\'', "''")));
        source.query("create role app login password 'of-app'; create table rows (n serial)");
        source
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.programs.command(program);
        command.current_dir(&self.home).env("PGHOST", &self.home).env("PGPORT", &self.port);
        command.env("PGUSER", "admin").env("PGDATABASE", "postgres");
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        stdout(self.command(program).args(arguments).output().unwrap())
    }

    fn start(&self) {
        self.run("pg_ctl", &["start", "--pgdata", text(&self.home), "--log=server.log"]);
    }

    fn stop(&self, mode: &str) {
        self.run("pg_ctl", &["stop", "--pgdata=data", "--timeout=600", "--mode", mode]);
    }

    fn query(&self, sql: &str) -> String {
        self.run("psql", &["-qAtX", "-c", sql])
    }

    /// Makes a source that a cut-over has fenced a primary again.
    fn unfence(&self) {
        assert_eq!(self.query("select pg_promote()"), "t");
    }

    fn last_checkpoint(&self) -> String {
        let control = self.run("pg_controldata", &["data"]);
        let mut lines = control.lines();
        lines.find_map(|it| it.strip_prefix("Latest checkpoint location:")).unwrap().trim().into()
    }

    /// Returns the command that starts its import into `up`.
    fn import(&self, up: &Up) -> Command {
        let source = format!("host=127.0.0.1 port={} user=admin sslmode='' password=", self.port);
        let mut command = import(up, &["start", &source]);
        command.env("PGPASSWORD", PASSWORD);
        command
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        let _ = self.command("pg_ctl").args(["stop", "--pgdata=data", "-mimmediate"]).output();
        let _ = fs::remove_dir_all(&self.home);
    }
}

fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_string()
}

fn import(up: &Up, arguments: &[&str]) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(["pg", "import"]).args(arguments).args(["--json", "--dir", text(&up.directory)]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn answer(mut command: Command) -> Value {
    serde_json::from_str(&stdout(command.output().unwrap())).unwrap()
}

fn refusal(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[track_caller]
fn assert_refusal(command: Command, cause: &str) {
    let printed = refusal(command);
    assert!(printed.contains(cause), "expected `{cause}` in: {printed}");
}

fn wait_for_source(up: &Up, wanted: &str) {
    wait_until(wanted, || answer(import(up, &["status"]))["source_status"] == wanted);
}

/// Returns a client of the cluster's endpoint that logs in with `password`.
fn login(up: &Up, program: &str, user: &str, password: &str) -> Command {
    let mut command = client(up, program);
    command.env("PGUSER", user).env("PGPASSWORD", password).env("PGDATABASE", "postgres");
    command.arg("--no-password");
    command
}

fn sql_as(up: &Up, user: &str, password: &str, sql: &str) -> Option<String> {
    let output = login(up, "psql", user, password).args(["-qAtX", "-c", sql]).output().unwrap();
    output.status.success().then(|| stdout(output))
}

/// Starts `finish` with these `options`, and returns when it asks for the source to be stopped.
fn start_finish(up: &Up, options: &[&str]) -> Process {
    let mut finish = Process(import(up, &[&["finish"], options].concat()).spawn().unwrap());
    await_prompt(&mut finish);
    finish
}

fn await_prompt(finish: &mut Process) {
    let mut lines = BufReader::new(finish.0.stderr.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("Stop the source now")));
}

fn interrupt(mut finish: Process) {
    signal("-INT", Some(finish.0.id()));
    assert!(!finish.0.wait().unwrap().success());
}

/// Returns the hash of what a `pg_dump` prints, without the data of the table `probes` and the
/// positions of sequences.
fn dump(mut command: Command) -> Vec<u8> {
    command.arg("--exclude-table-data=probes").stdout(Stdio::piped());
    let (mut process, mut hash) = (Process(command.spawn().unwrap()), Sha256::new());
    for line in BufReader::new(process.0.stdout.take().unwrap()).split(b'\n').map(Result::unwrap) {
        // The first two have a random key.
        let skipped = ["\\restrict", "\\unrestrict", "SELECT pg_catalog.setval"];
        if !skipped.iter().any(|start| line.starts_with(start.as_bytes())) {
            hash.update(line);
        }
    }
    assert!(process.0.wait().unwrap().success());
    hash.finalize().to_vec()
}

fn assert_equal_dumps(source: &Source, up: &Up) {
    source.start();
    let mut write = source.command("psql");
    write.args(["-X", "-c", "begin read write; create table late (); commit"]);
    assert_refusal(write, "during recovery");
    source.unfence();
    assert_eq!(dump(source.command("pg_dump")), dump(login(up, "pg_dump", "admin", PASSWORD)));
    // The WAL records a sequence up to 32 values ahead.
    let position = "select last_value from rows_n_seq";
    let theirs: u64 = source.query(position).parse().unwrap();
    let ours: u64 = query(&up.directory, position).parse().unwrap();
    assert!((theirs..=theirs + 32).contains(&ours), "{ours} after {theirs}");
}

fn cluster(name: &str) -> Up {
    let up = Up::start_as(&directory(name), &["--postgres=0", "--readers-port=0"]);
    query(&up.directory, "select 1");
    up
}

/// Kills the active writer. An import restarts its server, so that may not be a primary.
fn fail_over(up: &Up) {
    wait_until("there is a standby", || has_standby(up));
    signal("-KILL", up.writer()["pid"].as_u64().map(|pid| pid.try_into().unwrap()));
}

/// Checks that the password is in no file of the cluster in `home`, which has its storage nodes
/// and its history, and in no command line.
fn assert_password_is_hidden(home: &Path) {
    let found = Command::new("grep").args(["-rlF", "s3:cr", text(home)]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&found.stdout), "");
    let processes = fs::read_dir("/proc").unwrap().flatten().map(|it| it.path().join("cmdline"));
    for path in processes {
        let text = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
        // Other tests set the password of their own source, and search for it.
        let is_of_test = text.contains("alter role") || text.starts_with("grep");
        assert!(!text.contains("s3:cr") || is_of_test, "{}", path.display());
    }
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and the sources of locales"]
fn a_source_that_sorts_the_default_locale_differently_is_refused() {
    require::postgres();
    let (source, up) = (Source::create("import-order"), cluster("import-order"));
    let mut localedef = Command::new("localedef");
    localedef.args(["-i", "en_US", "-f", "UTF-8"]).arg(source.home.join("C.utf8"));
    stdout(localedef.output().unwrap());
    source.stop("fast");
    let mut start = source.command("pg_ctl");
    start.args(["start", "--pgdata", text(&source.home), "--log=server.log"]);
    stdout(start.env("LOCPATH", &source.home).output().unwrap());
    assert_eq!(source.query("select 'a' < 'B'"), "t");

    assert_refusal(source.import(&up), "sorts C.UTF-8 differently");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn an_import_is_checked_first_and_can_be_cancelled() {
    require::postgres();
    let (source, up) = (Source::create("import-cancel"), cluster("import-cancel"));
    let home = &up.directory;
    query(home, "create table mine ()");
    assert_refusal(source.import(&up), "relation mine");
    query(home, "drop table mine");
    let mut wrong = source.import(&up);
    wrong.env("PGPASSWORD", "");
    assert_refusal(wrong, &source.port);
    let port = format!("port={}", source.port);
    let printed = refusal(import(&up, &["start", "host=127.0.0.1", &port, "password=unquoted"]));
    assert!(printed.contains(&source.port) && !printed.contains("unquoted"), "{printed}");

    let link = source.home.join("data/linked.crt");
    std::os::unix::fs::symlink("/etc/hostname", &link).unwrap();
    let space = source.home.join("space");
    fs::create_dir(&space).unwrap();
    chown(&space, source.programs.owner()).unwrap();
    source.query(&format!("create tablespace outside location '{}'", text(&space)));
    source.query(
        "create unlogged table fleeting as select 1; create role quorate; \
         create collation odd (provider = icu, locale = 'de', version = '0.1'); \
         create table sorted (word text collate odd); \
         update pg_extension set extname = 'absent'",
    );
    let printed = refusal(source.import(&up));
    for name in ["linked.crt", "outside", "fleeting", "role `quorate`", "version 0.1", "absent"] {
        assert!(printed.contains(name), "{name}: {printed}");
    }
    fs::remove_file(link).unwrap();
    source.query("drop tablespace outside");
    source.query(
        "drop table fleeting, sorted; drop role quorate; \
         update pg_extension set extname = 'plpgsql'",
    );

    let identifier = "select system_identifier from pg_control_system()";
    let (own, slots) = (query(home, identifier), "select count(*) from pg_replication_slots");
    assert_eq!(answer(source.import(&up))["phase"], "following");
    assert_eq!(source.query(slots), "1");
    let finish = start_finish(&up, &[]);
    assert!(source.home.join("data/standby.signal").exists());
    interrupt(finish);
    wait_until("the fence is removed", || !source.home.join("data/standby.signal").exists());

    // This `finish` never sees the checkpoint that it expects.
    let mut finish = start_finish(&up, &["--last-checkpoint", "0/1"]);
    source.stop("fast");
    source.start();
    await_prompt(&mut finish);
    source.query("insert into rows default values");
    source.stop("fast");
    interrupt(finish);
    source.start();
    assert_eq!(answer(import(&up, &["cancel"]))["phase"], "idle");
    assert_eq!(source.query("select pg_is_in_recovery()"), "f");
    assert_eq!((source.query(slots), query(home, identifier)), ("0".into(), own));
    query(home, "create table mine ()");
    refusal(import(&up, &["finish"]));
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn an_import_cuts_over_only_after_a_clean_shutdown() {
    require::postgres();
    let (source, up) = (Source::create("import-finish"), cluster("import-finish"));
    let (home, dir) = (&up.directory, text(&up.directory));
    succeed(&["pg", "reader", "add", "--dir", dir]);
    let before = restore_point(home, "select pg_logical_emit_message(true, '', '')");
    source.query("alter system set statement_timeout = '77s'");
    assert_eq!(answer(source.import(&up))["source_status"], "streaming");
    assert_password_is_hidden(home);

    let admin = |sql| sql_as(&up, "admin", PASSWORD, sql);
    let (insert, count) = ("insert into rows default values", "select count(*) from rows");
    source.query(insert);
    wait_until("the row is replayed", || admin(count).as_deref() == Some("1"));
    assert_eq!((admin(insert), admin("select pg_promote()")), (None, None));
    let points = fs::read_to_string(home.join("moments.txt")).unwrap();
    let inside = points.lines().last().unwrap().split(' ').nth(1).unwrap();
    assert!(fail(&["pg", "backtrack", "--to", &before, "--dir", dir]).contains("import"));

    fail_over(&up);
    source.query(insert);
    wait_for_source(&up, "streaming");
    refusal(import(&up, &["finish", "--timeout=0"]));
    source.stop("immediate");
    wait_for_source(&up, "down");
    refusal(import(&up, &["finish", "--timeout=1"]));
    source.start();
    source.query("create unlogged table queue ()");
    assert_refusal(import(&up, &["finish"]), "public.queue");
    source.query("alter table queue set logged");
    wait_until("nothing is in the way", || answer(import(&up, &["status"]))["problem"].is_null());
    wait_for_source(&up, "streaming");
    source.stop("fast");
    wait_for_source(&up, "stopped");
    assert_refusal(import(&up, &["finish"]), "would accept writes");
    source.start();
    let mut finish = start_finish(&up, &[]);
    // A restart after a crash is as a standby, which the waiting cut-over undoes.
    source.stop("immediate");
    source.start();
    await_prompt(&mut finish);
    source.query(insert);
    source.stop("fast");
    assert!(finish.0.wait().unwrap().success());
    let finished = answer(import(&up, &["finish"]));
    assert!(finished["phase"] == "finished" && finished["problem"].is_null(), "{finished}");
    refusal(import(&up, &["cancel"]));
    assert_equal_dumps(&source, &up);

    query(home, insert);
    let rules = "select (select user_name || address from pg_hba_file_rules \
        where 'one' = any(user_name)), \
        (select sys_name from pg_ident_file_mappings where map_name = 'staff')";
    let copied = sql_as(&up, "admin", PASSWORD, rules).unwrap();
    assert_eq!(copied, "{one,two,127.0.0.1}|/^(.*)@example$");
    let settings = "select current_setting('work_mem'), current_setting('statement_timeout')";
    assert_eq!(sql_as(&up, "app", "of-app", settings).as_deref(), Some("7MB|77s"));
    for user in ["app", "admin", "postgres", "quorate"] {
        assert_eq!(sql_as(&up, user, "wrong", "select 1"), None, "{user}");
    }
    let on_replica = "select count(*), pg_is_in_recovery() from rows";
    wait_until("the replica is rebuilt", || query_replica(home, on_replica) == "4|t");
    assert!(fail(&["pg", "backtrack", "--to", inside, "--dir", dir]).contains("import"));
    let clone = unused_path("import-clone");
    assert!(fail(&["pg", "clone", text(&clone), "--to", inside, "--dir", dir]).contains("import"));
    fail_over(&up);
    wait_until("the next primary has all rows", || admin(count).as_deref() == Some("4"));
    assert_password_is_hidden(home);
    up.down();
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn an_import_survives_a_failover_in_every_phase() {
    require::postgres();
    let (source, up) = (Source::create("import-kills"), cluster("import-kills"));
    source.run("pgbench", &["--initialize", "--scale=4"]);
    let insert = || source.query("insert into rows default values");
    let status = || answer(import(&up, &["status"]));
    wait_until("there is a standby", || has_standby(&up));
    let file = up.file();
    let active = Reports::ask(&file).primary().unwrap().writer;
    let mut start = Process(source.import(&up).spawn().unwrap());
    wait_until("the copy has begun", || status()["copied_bytes"].is_number());
    signal("-KILL", file.writers().find(|it| it.name == active).unwrap().pid);
    insert();
    assert!(start.0.wait().unwrap().success());

    // No writer sees the source run between these two shutdowns.
    source.stop("fast");
    wait_for_source(&up, "stopped");
    up.down();
    source.start();
    insert();
    source.stop("fast");
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join("import-kills");
    let up = Up::start_as(&home, &["--postgres=0", "--readers-port=0"]);
    wait_for_source(&up, "unconfirmed");
    refusal(import(&up, &["finish", "--timeout=1"]));
    let last = source.last_checkpoint();
    refusal(import(&up, &["finish", "--timeout=1", "--last-checkpoint", &last]));

    source.start();
    wait_for_source(&up, "streaming");
    // This `finish` fences the source, and never sees the checkpoint that it expects.
    let finish = start_finish(&up, &["--last-checkpoint", "0/1"]);
    source.stop("fast");
    interrupt(finish);
    fail_over(&up);
    wait_for_source(&up, "unconfirmed");
    wait_until("there is a standby", || has_standby(&up));
    let last = source.last_checkpoint();
    let mut finish = Process(import(&up, &["finish", "--last-checkpoint", &last]).spawn().unwrap());
    let file = up.file();
    let active = Reports::ask(&file).primary().unwrap().writer;
    wait_until("it is decided", || answer(import(&up, &["status"]))["phase"] != "following");
    signal("-KILL", file.writers().find(|it| it.name == active).unwrap().pid);
    assert!(finish.0.wait().unwrap().success());
    let count = || sql_as(&up, "admin", PASSWORD, "select count(*) from rows");
    wait_until("the rows are there", || count().as_deref() == Some("2"));
    assert_equal_dumps(&source, &up);
    query(&home, "insert into rows default values");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_cut_over_does_not_happen_while_its_command_is_suspended() {
    require::postgres();
    let (source, up) = (Source::create("import-suspended"), cluster("import-suspended"));
    answer(source.import(&up));
    let mut finish = start_finish(&up, &[]);
    signal("-STOP", Some(finish.0.id()));
    source.stop("fast");
    let last = || up.status()["overview"]["operations"][0].clone();
    wait_until("the cut-over is given up", || last()["state"] != "running");
    assert_eq!(last()["code"], "cancelled");
    signal("-CONT", Some(finish.0.id()));
    assert!(!finish.0.wait().unwrap().success());
    assert_eq!(answer(import(&up, &["status"]))["phase"], "following");
    assert_eq!(answer(import(&up, &["finish"]))["phase"], "finished");
    let images = query(&up.directory, "select full_page_writes from pg_control_checkpoint()");
    assert_eq!([images, query(&up.directory, "show full_page_writes")], ["t", "on"]);
    up.down();
}

/// `QUORATE_TEST_IMPORT_SCALE` is pgbench's scale. The default makes a database of 2 GB.
#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn a_large_import_under_load_loses_nothing() {
    require::postgres();
    let scale = env::var("QUORATE_TEST_IMPORT_SCALE").unwrap_or_else(|_| "137".into());
    let (source, up) = (Source::create("import-load"), cluster("import-load"));
    source.run("pgbench", &["--initialize", "--scale", &scale]);
    source.query("create table probes (n serial)");
    let size = source.query("select pg_size_pretty(pg_database_size('postgres'))");
    let mut load = source.command("pgbench");
    load.args(["--client=4", "--rate=500", "--time=3600"]);
    let _load = Process(load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let clock = Clock::start();
    answer(source.import(&up));
    let copied = clock.now().since(Default::default());

    let mut finish = start_finish(&up, &[]);
    let mut session = Psql::spawn(source.command("psql"));
    let insert = "insert into rows default values returning n";
    let mut acknowledged = (session.query(insert).unwrap(), clock.now());
    let pause = thread::scope(|scope| {
        scope.spawn(|| source.stop("fast"));
        while let Some(row) = session.query(insert) {
            acknowledged = (row, clock.now());
        }
        let probe = "insert into probes default values";
        wait_until("a write succeeds", || sql_as(&up, "admin", PASSWORD, probe).is_some());
        clock.now().since(acknowledged.1)
    });
    assert!(finish.0.wait().unwrap().success());
    let kept = format!("select count(*) from rows where n <= {}", acknowledged.0);
    assert_eq!(query(&up.directory, &kept), acknowledged.0);
    let transactions = query(&up.directory, "select count(*) from pgbench_history");
    assert_equal_dumps(&source, &up);
    writeln!(
        io::stderr(),
        "imported {size} in {copied:.1?}, during {transactions} transactions; writes paused for \
         {pause:.2?}; the dumps are equal"
    )
    .unwrap();
    up.down();
}
