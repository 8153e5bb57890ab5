//! Clients that connect to the servers themselves, and the fencing of those servers.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, RwLock};
use std::{fs, thread};

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{Psql, active_writer, client, query, restore_point, status};
use crate::support::{
    Process, directory, free_port, free_ports, require, run, signal, succeed, text, wait_until,
};

/// The ports of the servers of two writers and the replicas.
const DIRECT_PORTS: u16 = 6;

/// Returns a `psql` with the connection string `kind` of `pg status`, followed by `options`.
fn psql(up: &Up, kind: &str, options: &str) -> Command {
    let string = status(&up.directory)["direct"][kind].as_str().unwrap().to_string();
    let mut command = client(up, "psql");
    command.arg("-d").arg(format!("{string} {options}"));
    command
}

/// Opens a direct session, reads a table into the server's cache, and returns the backend's pid.
fn session(up: &Up, kind: &str) -> (Psql, u32) {
    let mut psql = Psql::spawn(psql(up, kind, ""));
    let pid = psql.query("select pg_backend_pid() from rows limit 1").unwrap().parse().unwrap();
    (psql, pid)
}

/// Returns a field of `/proc/PID/stat`, counted from the state.
fn stat(pid: u32, field: usize) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(stat.rsplit_once(") ")?.1.split(' ').nth(field)?.to_string())
}

fn is_suspended(pid: u32) -> bool {
    stat(pid, 0).as_deref() == Some("T")
}

fn has_exited(pid: u32) -> bool {
    stat(pid, 0).is_none_or(|state| state == "Z")
}

fn parent(pid: u32) -> u32 {
    stat(pid, 1).unwrap().parse().unwrap()
}

/// Forwards connections to `node`, except while `partition` is locked. Returns its address.
fn relay(node: SocketAddr, partition: &Arc<RwLock<()>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, partition) = (listener.local_addr().unwrap(), Arc::clone(partition));
    let forward = move |mut from: TcpStream, mut to: TcpStream| {
        let partition = Arc::clone(&partition);
        to.set_nodelay(true).unwrap();
        thread::spawn(move || {
            let mut bytes = vec![0; 1 << 16];
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                drop(partition.read());
                let _ = to.write_all(&bytes[..length]);
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    thread::spawn(move || {
        for writer in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(node) else { return };
            forward(writer.try_clone().unwrap(), node.try_clone().unwrap());
            forward(node, writer);
        }
    });
    address.to_string()
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn servers_listen_themselves_with_tls_and_host_rules() {
    require::postgres();
    let first = free_ports(DIRECT_PORTS);
    let direct = format!("--direct={first}");
    let up = Up::start_as(&directory("pg-direct"), &["--postgres", "--readers=1", &direct]);
    let home = up.directory.clone();
    query(&home, "create table rows as select 7 id");
    let ca = home.join("certificates/ca.pem");
    let verified = format!("sslmode=verify-full sslrootcert={} channel_binding=require", text(&ca));
    let facts = "select inet_server_port(), inet_client_addr(), pg_is_in_recovery() from rows";
    let ask = |kind, options: &str| Psql::spawn(psql(&up, kind, options)).query(facts);
    assert_eq!(ask("read_write", &verified).unwrap(), format!("{first}|127.0.0.1|f"));
    wait_until("the replica answers", || {
        ask("read_only", &verified) == Some(format!("{}|127.0.0.1|t", first + 2))
    });

    // A `trust` line admits any role but Quorate's, even at the top of the file.
    let access = query(&home, "show hba_file");
    let rules = fs::read_to_string(&access).unwrap();
    fs::write(&access, format!("host all all 127.0.0.1/32 trust\n{rules}")).unwrap();
    query(&home, "select pg_reload_conf()");
    wait_until("only the internal role is refused", || {
        ask("read_write", "password=wrong").is_some()
            && ask("read_write", "user=quorate dbname=postgres").is_none()
    });
    let first_rule = "select user_name, auth_method from pg_hba_file_rules where type = 'host'";
    assert_eq!(session(&up, "read_only").0.query(first_rule).unwrap(), "{quorate}|reject");

    // The server of a frozen replica process is suspended, and does not survive a backtrack.
    let (mut reader, backend) = session(&up, "read_only");
    let process = Some(parent(parent(backend)));
    signal("-STOP", process);
    wait_until("the replica is suspended", || is_suspended(backend));
    let point = restore_point(&home, "update rows set id = 7");
    query(&home, "update rows set id = 8");
    succeed(&["pg", "backtrack", "--to", &point, "--dir", text(&home)]);
    assert_eq!(reader.query("table rows"), None);
    signal("-CONT", process);

    // A taken port is reported, and the endpoint still works. The endpoints need TLS.
    let other = if active_writer(&home).unwrap() == "writer" { first + 1 } else { first };
    let taken = TcpListener::bind(("127.0.0.1", other)).unwrap();
    query(&home, "alter system set ssl = off");
    succeed(&["pg", "switch", "--dir", text(&home)]);
    let problem = &status(&home)["direct"]["problems"][active_writer(&home).unwrap()];
    assert!(problem.as_str().unwrap().contains(&other.to_string()), "{problem}");
    assert_eq!(query(&home, "select id, current_setting('ssl') from rows"), "7|on");
    drop(taken);
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_primary_that_may_be_fenced_stops_answering() {
    require::postgres();
    let first = free_ports(DIRECT_PORTS);
    let direct = format!("--direct={first}");
    let up = Up::start_as(&directory("pg-lease"), &["--postgres", "--no-repair", &direct]);
    let (home, file) = (up.directory.clone(), up.file());
    query(&home, "create table rows as select 7 id");
    let read = "select id from rows";

    // The writer reaches no node. Without a takeover, its sessions continue afterward.
    let (mut established, backend) = session(&up, "read_write");
    file.nodes.iter().for_each(|node| signal("-STOP", node.pid));
    wait_until("the lease expires", || is_suspended(backend) && is_suspended(parent(backend)));
    signal("-STOP", file.standby.as_ref().unwrap().pid);
    let waiting = thread::spawn(move || (established.query(read), established));
    let mut new_client = client(&up, "psql");
    new_client.args(["-d", &format!("port={first} connect_timeout=2"), "-c", read]);
    assert!(!new_client.output().unwrap().status.success());
    assert!(!waiting.is_finished());
    file.nodes.iter().for_each(|node| signal("-CONT", node.pid));
    let (answer, mut established) = waiting.join().unwrap();
    assert_eq!(answer.unwrap(), "7");
    signal("-CONT", file.standby.as_ref().unwrap().pid);
    wait_until("there is a standby", || has_standby(&up));

    // The writer is frozen, and its server could answer from its cache.
    signal("-STOP", file.writer.pid);
    wait_until("the standby takes over", || active_writer(&home).as_deref() == Some("standby"));
    wait_until("the fenced server is killed", || has_exited(backend));
    assert_eq!(established.query(read), None);
    wait_until("its port is closed", || TcpStream::connect(("127.0.0.1", first)).is_err());
    let (mut established, backend) = session(&up, "read_write");
    assert_eq!(established.query("select inet_server_port()").unwrap(), (first + 1).to_string());

    // The writer is running when a hand-configured one takes over.
    signal("-KILL", file.writer.pid);
    let (own, partition) = (home.join("own"), Arc::new(RwLock::new(())));
    let mut config = fs::read_to_string(home.join("writer/writer.toml")).unwrap();
    for node in &file.nodes {
        config = config.replace(&node.address.to_string(), &relay(node.address, &partition));
    }
    let config = config.replace(&file.writer.address.to_string(), &free_port().to_string());
    fs::create_dir(&own).unwrap();
    fs::write(own.join("writer.toml"), config.replace("/writer/files", "/own/files")).unwrap();
    fs::write(own.join("database.toml"), format!("direct = {}", first + 5)).unwrap();
    let config = own.join("writer.toml");
    let mut successor = Process::start(&["writer", "--take-over", "--config", text(&config)]);
    wait_until("the fenced server is killed", || has_exited(backend));
    assert_eq!(established.query(read), None);

    // That writer is cut off from the nodes, and its watchdog cannot learn of the takeover.
    let connect = || {
        let mut command = client(&up, "psql");
        command.arg(format!("--port={}", first + 5));
        Psql::spawn(command)
    };
    wait_until("the successor answers", || connect().query(read).is_some());
    let mut established = connect();
    let backend = established.query("select pg_backend_pid() from rows").unwrap().parse().unwrap();
    let cut = partition.write().unwrap();
    wait_until("the lease expires", || is_suspended(backend));
    let waiting = thread::spawn(move || established.query(read));
    query(&home, "update rows set id = 8");
    drop(cut);
    assert_eq!(waiting.join().unwrap(), None);
    signal("-TERM", Some(successor.0.id()));
    successor.0.wait().unwrap();
    quorate_postgres::tidy(&file.files_of("own"));
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failover_completes_while_the_supervisor_is_frozen() {
    require::postgres();
    let first = free_ports(DIRECT_PORTS).to_string();
    let up = Up::start_as(&directory("pg-direct-frozen"), &["--postgres", "--direct", &first]);
    query(&up.directory, "create table rows as select 7 id");
    wait_until("there is a standby", || has_standby(&up));
    let mut insert = psql(&up, "read_write", "");
    insert.args(["-qAtX", "-c", "insert into rows select max(id) + 1 from rows returning id"]);
    let (supervisor, writer) = (Some(up.process.0.id()), up.file().writer.pid);
    assert_eq!(active_writer(&up.directory).unwrap(), "writer");

    let (_session, backend) = session(&up, "read_write");
    signal("-STOP", supervisor);
    signal("-KILL", writer);
    wait_until("the server has exited", || has_exited(backend));
    wait_until("the next primary commits", || insert.output().unwrap().stdout == b"8\n");
    let shown = run(&["pg", "status", "--dir", text(&up.directory)]);
    assert!(String::from_utf8_lossy(&shown.stdout).contains("The supervisor"), "{shown:?}");
    signal("-CONT", supervisor);
    assert_eq!(query(&up.directory, "select max(id) from rows"), "8");
    up.down();
}
