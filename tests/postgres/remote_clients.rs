//! PostgreSQL clients of the endpoints. Other loopback addresses stand in for other machines.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use quorate_postgres::{Programs, temporary};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::{MountFile, WriterFile};

use crate::support::cluster::Up;
use crate::support::postgres::{client, query};
use crate::support::{
    PROGRAM, Process, directory, fail, free_port, require, run, signal, succeed, text, wait_until,
};

/// A loopback address that a listener on 127.0.0.1 does not serve.
const ELSEWHERE: &str = "127.0.0.2";

/// Returns `psql` as on another machine, which has a copy of the authority's certificate.
fn psql(home: &Path, port: u16, mode: &str) -> Command {
    let mut command = Programs::find().unwrap().client("psql");
    let password = fs::read_to_string(home.join("postgres.password")).unwrap();
    command.env("PGHOST", ELSEWHERE).env("PGPORT", port.to_string()).env("PGSSLMODE", mode);
    command.env("PGSSLROOTCERT", home.join("certificates").join("ca.pem"));
    command.env("PGUSER", "postgres").env("PGPASSWORD", password);
    command.args(["-qAtX", "-v", "ON_ERROR_STOP=1"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs `command` with `words` on its stdin.
fn say(mut command: Command, words: &str) -> Output {
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let words = words.to_string();
    // Write from another thread, because psql produces output before it has read everything.
    let saying = std::thread::spawn(move || input.write_all(words.as_bytes()));
    let output = child.wait_with_output().unwrap();
    let _ = saying.join();
    output
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn remote_clients_use_tls() {
    require::postgres();
    let printed = fail(&["up", "--listen", ELSEWHERE, "--dir", text(&directory("remote-none"))]);
    assert!(printed.contains("--postgres"), "{printed}");
    let up = Up::start_as(&directory("remote"), &["--postgres", "--listen", ELSEWHERE]);
    let home = up.directory.clone();
    query(&home, "create table words(word text)");
    let port = up.file().postgres.unwrap().port();
    let answer = |port, mode, words: &str| {
        let output = say(psql(&home, port, mode), words);
        let [out, err] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        format!("{}{}", out.trim(), err.trim())
    };
    // The certificate has this address, and is signed by the authority of the cluster.
    assert_eq!(answer(port, "verify-full", "select 7"), "7");
    // The client's own address is 127.0.0.1.
    assert_eq!(answer(port, "disable", "select inet_server_addr()"), ELSEWHERE);
    query(&home, "copy (select) to program 'cat; sed -i /127.0.0.1/d pg_hba.conf'");
    query(&home, "select pg_reload_conf()");
    let printed = answer(port, "disable", "select 7");
    assert!(printed.contains("no pg_hba.conf entry"), "{printed}");
    let mut own = psql(&home, port, "require");
    own.env("PGUSER", "quorate");
    let printed = String::from_utf8(say(own, "select 7").stderr).unwrap();
    assert!(printed.contains("pg_hba.conf rejects connection"), "{printed}");

    // More data in both directions than any buffer in between holds.
    let word = "0123456789abcdef".repeat(1 << 20);
    let copy = format!("copy words from stdin;\n{word}\n\\.\nselect word from words");
    assert!(answer(port, "require", &copy) == word, "other words came back");
    let reads = ClusterFile::load(&home).unwrap().unwrap().read_only.unwrap();
    let printed = answer(reads.port(), "verify-full", "select length(word) from words");
    assert_eq!(printed, word.len().to_string());

    // `psql` sends a cancel request on a separate connection.
    let mut long =
        psql(&home, port, "require").args(["-c", "select pg_sleep(600)"]).spawn().unwrap();
    let sleeping = "select count(*) from pg_stat_activity where query = 'select pg_sleep(600)'";
    wait_until("it sleeps", || query(&home, sleeping) == "1");
    signal("-INT", Some(long.id()));
    assert!(!long.wait().unwrap().success());
    wait_until("the server has stopped", || query(&home, sleeping) == "0");

    // A new certificate applies from the next connection.
    succeed(&["certify", "--postgres", "*.example.com, else.where", "--dir", text(&home)]);
    let printed = answer(port, "verify-full", "select 7");
    assert!(printed.contains("example.com"), "{printed}");
    assert_eq!(answer(port, "verify-ca", "select 7"), "7");
    wait_until("the server has it too, and terminates TLS", || {
        let holders = answer(port, "verify-ca", "\\! ss -Htnp sport = :$PGPORT");
        holders.contains("\"postgres\"")
    });
    // A damaged file keeps the previous one.
    fs::write(home.join("certificates").join("postgres.pem"), "damaged").unwrap();
    assert_eq!(answer(port, "verify-ca", "select 7"), "7");

    // A killed client leaves no session behind.
    let mut lost = psql(&home, port, "require").spawn().unwrap();
    let sessions = "select count(*) from pg_stat_activity where backend_type = 'client backend' \
                    and usename = 'postgres'";
    wait_until("it is connected", || query(&home, sessions) == "2");
    lost.kill().unwrap();
    lost.wait().unwrap();
    wait_until("its session has ended", || query(&home, sessions) == "1");
    up.down();
}

/// With writers on several machines there is no single endpoint, so clients use a libpq host list.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn clients_find_the_primary_among_several_hosts() {
    require::postgres();
    let up = Up::start(&directory("remote-several"));
    let home = up.directory.clone();
    fs::write(home.join("postgres.password"), "a password").unwrap();
    let hosts = ["127.0.0.3", "127.0.0.4"];
    let places = std::env::temp_dir().join(format!("quorate-remote-{}", std::process::id()));
    let template = fs::read_to_string(home.join("writer").join("writer.toml")).unwrap();
    let port = free_port().port();
    let run = |host: &str| {
        let config = home.join(host).join("writer.toml");
        fs::create_dir_all(config.parent().unwrap()).unwrap();
        let mut file: WriterFile = toml::from_str(&template).unwrap();
        let at = places.join(host).join("files");
        (file.listen, file.standby) = (free_port(), true);
        file.mount = Some(MountFile { at, cache_mib: 64, postgres: true });
        fs::write(&config, toml::to_string(&file).unwrap()).unwrap();
        let address = format!("{host}:{port}");
        ["writer", "--config", text(&config), "--postgres", &address].map(str::to_string)
    };
    let start = |host: &str, options: &[&str]| {
        let command = run(host);
        let command: Vec<&str> =
            command.iter().map(String::as_str).chain(options.iter().copied()).collect();
        Process::start(&command)
    };
    let command = run(hosts[0]);
    let printed = fail(&command.each_ref().map(String::as_str));
    assert!(printed.contains("certify --postgres"), "{printed}");
    succeed(&["certify", "--postgres", &hosts.join(","), "--dir", text(&home)]);

    let mut first = start(hosts[0], &["--take-over"]);
    let session = || {
        let mut psql = psql(&home, port, "verify-full");
        psql.env("PGHOST", hosts.join(",")).env("PGTARGETSESSIONATTRS", "read-write");
        psql
    };
    let query =
        |sql: &str| String::from_utf8(say(session(), sql).stdout).unwrap().trim().to_string();
    wait_until("it takes connections", || query("select 7") == "7");
    query("create table rows as select 8 id");
    let mut second = start(hosts[1], &[]);
    // A standby does not listen, so that clients move on to the next host at once.
    let (_, standby) = WriterFile::load(&home.join(hosts[1]).join("writer.toml")).unwrap();
    wait_until("there is a standby writer", || TcpStream::connect(standby).is_ok());
    assert!(TcpStream::connect((hosts[1], port)).is_err());
    first.0.kill().unwrap();
    first.0.wait().unwrap();
    wait_until("the primary has failed over", || query("select id from rows") == "8");
    fs::write(home.join("database.toml"), "deny = [\"127.0.0.0/8\"]").unwrap();
    let printed = String::from_utf8(say(session(), "select 7").stderr).unwrap();
    assert!(printed.contains("are not allowed"), "{printed}");
    fs::write(home.join("database.toml"), "deny = []").unwrap();
    assert_eq!(query("select id from rows"), "8");
    // A new certificate applies at once, and this one lacks the second host's name.
    succeed(&["certify", "--postgres", hosts[0], "--dir", text(&home)]);
    assert_eq!(query("select id from rows"), "");
    assert!(TcpStream::connect((hosts[1], port)).is_ok());

    signal("-TERM", Some(second.0.id()));
    assert!(second.0.wait().unwrap().success());
    up.down();
    temporary::tidy(&places.join(hosts[0]).join("files"));
    fs::remove_dir_all(places).unwrap();
}

/// A cluster with a read replica, whose endpoints log to a file.
struct Endpoints {
    up: Up,
    port: u16,
}

impl Endpoints {
    /// Starts it without TLS between its processes, and with a low soft limit of open files.
    fn start(home: &Path, options: &[&str]) -> Self {
        let mut command = Command::new("sh");
        command.args(["-c", "ulimit -Sn 256; exec \"$@\" 2>\"$0\""]).arg(home.join("up.log"));
        command.args([PROGRAM, "up", "--json", "--plain", "--dir", text(home)]);
        command.args(["--postgres=0", "--readers-port=0"]).args(options);
        let up = Up::spawn(home, command);
        Self { port: up.file().postgres.unwrap().port(), up }
    }

    /// Runs `sql` with these connection parameters, and returns all that `psql` prints.
    fn run(&self, parameters: &str, sql: &str) -> String {
        let mut psql = client(&self.up, "psql");
        psql.env("PGSSLROOTCERT", self.up.directory.join("certificates").join("ca.pem"));
        psql.env("PGSSLMODE", "verify-full").env("PGCHANNELBINDING", "require");
        let output = psql
            .args(["-qAtXw", "-c", sql, &format!("dbname=postgres {parameters}")])
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap().trim().to_string()
    }

    fn assert_prints(&self, parameters: &str, expected: &str) {
        let printed = self.run(parameters, "select 'admitted'");
        assert!(printed.contains(expected), "{parameters}: {printed}");
    }

    fn query(&self, sql: &str) -> String {
        query(&self.up.directory, sql)
    }

    fn has_logged(&self, parts: &[&str]) -> bool {
        let log = fs::read_to_string(self.up.directory.join("up.log")).unwrap();
        log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
    }

    /// Returns a connection that holds one of the server's slots, unless they are all taken.
    fn take_slot(&self) -> Option<TcpStream> {
        let mut client = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        client.write_all(b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0").unwrap();
        let mut kind = [0];
        client.read_exact(&mut kind).unwrap();
        (&kind == b"R").then_some(client)
    }
}

fn channel_binding_follows_password_changes(endpoints: &Endpoints) {
    endpoints.assert_prints("host=localhost", "admitted");
    endpoints.assert_prints("sslmode=disable channel_binding=disable", "admitted");
    endpoints.assert_prints("channel_binding=disable", "admitted");
    endpoints.assert_prints("user=app password=one", "password authentication failed");
    endpoints.query("create role app login password 'one'");
    endpoints.assert_prints("user=app password=one", "admitted");
    endpoints.query("alter role app password 'two'");
    endpoints.assert_prints("user=app password=one", "password authentication failed");
    endpoints.query("alter role app password 'three'");
    endpoints.assert_prints("user=app password=three", "admitted");
    // The server truncates this name, and it is no valid SQL.
    let name = format!("o'é{}", "x".repeat(70));
    endpoints.query(&format!("create role \"{name}\" login password 'one'"));
    endpoints.assert_prints(&format!("user={name} password=one"), "admitted");

    let port = endpoints.up.file().read_only.unwrap().port();
    let replica = format!("port={port} user=app password=three");
    wait_until("a replica answers", || {
        endpoints.run(&replica, "select pg_is_in_recovery()") == "t"
    });
}

fn the_last_slot_is_usable_with_channel_binding(endpoints: &Endpoints) {
    endpoints.query("create role late superuser login password 'one'");
    let mut slots = Vec::new();
    wait_until("99 of the 100 slots are taken", || {
        slots.extend(std::iter::from_fn(|| endpoints.take_slot()).take(99 - slots.len()));
        slots.len() == 99
    });
    wait_until("the last slot is used", || {
        endpoints.run("user=late password=one", "select 7") == "7"
    });
    wait_until("it is taken too", || endpoints.take_slot().map(|it| slots.push(it)).is_some());
    endpoints.assert_prints("", "sorry, too many clients");
    drop(slots);
    wait_until("the slots are free", || {
        endpoints.run("", "select count(*) < 20 from pg_stat_activity") == "t"
    });
}

fn the_endpoint_logs_its_own_refusals(endpoints: &Endpoints) {
    let options = "sslmode=disable channel_binding=disable options=-cquorate.at_least=now";
    endpoints.assert_prints(&format!("user='x\ny' {options}"), "invalid value");
    let failure = ["client=127.0.0.1:", "tls=false", r#"user="x\ny""#, "sqlstate=22023"];
    wait_until("the failure is logged", || endpoints.has_logged(&failure));
}

/// PostgreSQL itself cannot bind a login to a certificate with an Ed25519 signature.
fn a_certificate_without_channel_binding_works(endpoints: &Endpoints) {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    let path = endpoints.up.directory.join("certificates/postgres.pem");
    fs::write(&path, certificate.pem() + &key.serialize_pem()).unwrap();
    let options = "sslmode=require sslrootcert=/missing channel_binding=prefer";
    endpoints.assert_prints(options, "admitted");
    endpoints.assert_prints(&format!("{options} password=wrong"), "password authentication failed");
    fs::remove_file(path).unwrap();
}

fn a_dump_that_changes_the_password_is_restored(endpoints: &Endpoints) {
    let home = &endpoints.up.directory;
    let password = fs::read_to_string(home.join("postgres.password")).unwrap();
    endpoints.query("create database shop");
    endpoints.run("dbname=shop", "create table orders as select 7 id");
    endpoints.query("alter role postgres password 'dumped'");
    let dump = home.join("dump.sql");
    let mut dumpall = client(&endpoints.up, "pg_dumpall");
    assert!(
        dumpall.env("PGPASSWORD", "dumped").arg("-f").arg(&dump).output().unwrap().status.success()
    );
    succeed(&["pg", "password", "--dir", text(home)]);
    endpoints.query("drop database shop");

    succeed(&["pg", "psql", "--dir", text(home), "-Xqw", "-f", text(&dump)]);
    assert_eq!(endpoints.run("dbname=shop password=dumped", "table orders"), "7");
    assert_eq!(endpoints.query("select session_user, current_user"), "postgres|postgres");
    endpoints.assert_prints(&format!("password={password}"), "password authentication failed");
    // The owner's socket admits other roles only with their passwords.
    let output = run(&["pg", "psql", "--dir", text(home), "-wU", "late", "-l"]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("password authentication failed"), "{printed}");
    succeed(&["pg", "password", "--dir", text(home)]);
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn the_endpoints_behave_like_a_server() {
    require::postgres();
    let home = directory("endpoints");
    let options = ["--readers=1", "--allow=127.0.0.1,fd00::/8", "--memory=512MB"];
    let endpoints = Endpoints::start(&home, &options);
    channel_binding_follows_password_changes(&endpoints);
    the_last_slot_is_usable_with_channel_binding(&endpoints);
    the_endpoint_logs_its_own_refusals(&endpoints);
    a_certificate_without_channel_binding_works(&endpoints);
    a_dump_that_changes_the_password_is_restored(&endpoints);
    endpoints.up.down();

    // Invalid settings change nothing, and the saved ones are kept.
    let saved = || fs::read_to_string(home.join("database.toml")).unwrap();
    let before = saved();
    let overlapping = ["--deny=::1", "--port=6000", "--direct=5999"];
    for options in [&overlapping[..], &["--allow=10.0.0.0/33"], &["--memory=1MB"]] {
        assert!(!run(&[&["up", "--dir", text(&home)], options].concat()).status.success());
        assert_eq!(saved(), before);
    }
    let endpoints = Endpoints::start(&home, &["--readers=0", "--deny=127.0.0.0/8"]);
    assert!(saved().contains("fd00::/8") && saved().contains("512MB"), "{}", saved());
    endpoints.assert_prints("", "connections from 127.0.0.1 are not allowed");
    assert_eq!(endpoints.query("select 7"), "7");
    succeed(&["pg", "status", "--dir", text(&home)]);
    fs::write(home.join("database.toml"), "deny = [\"nonsense\"]").unwrap();
    endpoints.assert_prints("", "are not allowed");
    assert!(endpoints.has_logged(&["database.toml", "nonsense"]));
    fs::write(home.join("database.toml"), "deny = []").unwrap();
    endpoints.assert_prints("", "admitted");
    endpoints.up.down();
}
