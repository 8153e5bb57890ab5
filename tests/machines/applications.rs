//! The connection strings and the recipes of the manual, while their machine loses power.

use super::deployment::{BUNDLE, Deployment};
use crate::support::machines::{Family, Service};
use crate::support::markdown::code_blocks;
use crate::support::{read_file, require, wait_long_until};

/// Each client prints its time in milliseconds after a commit, and reconnects after an error.
const PSYCOPG: &str = "
import sys, time, psycopg
while True:
    time.sleep(0.1)
    try:
        with psycopg.connect(sys.argv[1], autocommit=True, prepare_threshold=None) as session:
            while session.execute('select txid_current(), pg_sleep(0.1)'):
                print(int(time.monotonic() * 1000), flush=True)
    except psycopg.Error as error:
        print('error', repr(error), flush=True)";

const JDBC: &str = r#"
public class Client {
    public static void main(String[] words) throws Exception {
        for (String password = System.getenv("PGPASSWORD"); ; Thread.sleep(100)) {
            try (var session = java.sql.DriverManager.getConnection(words[0], null, password)) {
                while (session.createStatement().execute("select txid_current(), pg_sleep(0.1)"))
                    System.out.println(System.nanoTime() / 1000000);
            } catch (java.sql.SQLException error) {
                System.out.println("error " + error);
            }
        }
    }
}"#;

const NODE: &str = "
const urls = process.argv[2].split('\\n');
(async () => {
  for (let turn = 0; ; turn++) {
    const connectionString = urls[turn % urls.length];
    const session = new (require('pg').Client)({ connectionString, connectionTimeoutMillis: 2000 });
    try {
      await session.on('error', () => {}).connect();
      while (await session.query('select txid_current(), pg_sleep(0.1)'))
        console.log(String(Math.round(performance.now())));
    } catch (error) {
      console.log('error ' + error);
      session.end().catch(() => {});
    }
  }
})();";

const PGX: &str = r#"
package main

import ("context"; "fmt"; "os"; "time"; "github.com/jackc/pgx/v4")

func main() {
    for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
        session, err := pgx.Connect(context.Background(), os.Args[1])
        for err == nil {
            limit, cancel := context.WithTimeout(context.Background(), 6*time.Second)
            if _, err = session.Exec(limit, "select txid_current(), pg_sleep(0.1)"); err == nil {
                fmt.Println(time.Since(start).Milliseconds())
            }
            cancel()
        }
        fmt.Println("error", err)
    }
}"#;

fn commits(client: &Service) -> Vec<u64> {
    client.log().lines().flat_map(str::parse).collect()
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq, PgBouncer, HAProxy and four drivers"]
fn every_client_reconnects_after_a_power_cut() {
    ["pgbouncer", "haproxy", "java", "node", "go"]
        .iter()
        .for_each(|name| _ = require::program(name));
    let drivers = require::variable("QUORATE_TEST_DRIVERS");
    let modules = format!("NODE_PATH={drivers}/share/nodejs");
    let mut deployment = Deployment::start("machines-applications", Family::V4);
    deployment.quorate("pg switch --to db1");
    deployment.wait_until_healthy();
    let Deployment { operator, machines, .. } = &deployment;
    let password = operator.run(&format!("cat {BUNDLE}/postgres.password"));
    let manual = read_file("docs/postgres/applications.md");
    let recipe = |language| {
        let own = code_blocks(&manual, language).remove(0).replace("/etc/pgbouncer", "/etc");
        machines
            .iter()
            .fold(own, |text, own| text.replace(&format!("{}.example.com", own.name), &own.host()))
    };
    operator.write("/etc/pooler.ini", &recipe("ini"));
    operator.write("/etc/userlist.txt", &format!("\"postgres\" \"{password}\"\n"));
    operator.write("/etc/balancer.cfg", &recipe("haproxy"));
    operator.write("Client.java", JDBC);
    operator.write("client.js", NODE);
    operator.write("client.go", PGX);
    operator.run(&format!("install -m 644 {BUNDLE}/certificates/ca.pem /etc/ca.pem"));
    operator.run(&format!(
        "GO111MODULE=off GOPATH={drivers}/share/gocode:/usr/share/gocode GOCACHE=/tmp/go \
         go build client.go"
    ));
    let _proxies = [
        operator.start("pooler", &["pgbouncer", "-u", "postgres", "/etc/pooler.ini"]),
        operator.start("balancer", &["haproxy", "-db", "-f", "/etc/balancer.cfg"]),
    ];
    let url = |kind| deployment.quorate(&format!("pg url {kind}"));
    let packages = format!("PYTHONPATH={drivers}/lib/python3/dist-packages");
    let python = [&packages, "python3", "-c", PSYCOPG];
    let java = ["java", "-cp", &format!("{drivers}/share/java/postgresql.jar"), "Client.java"];
    let through = |port| format!("host=127.0.0.1 port={port} user=postgres");
    let password = format!("PGPASSWORD={password}");
    let start = |name, program: &[&str], target: String| {
        (name, operator.start(name, &[&["env", &password, &modules], program, &[&target]].concat()))
    };
    let mut clients = vec![
        start("libpq", &python, url("libpq")),
        start("uri", &python, url("uri")),
        start("jdbc", &java, url("jdbc")),
        start("node", &["node", "client.js"], url("node")),
        start("pgx", &["./client"], url("pgx")),
    ];
    // The proxies take the machines in turn, so one client of each goes through the first.
    for name in ["pgbouncer1", "pgbouncer2", "pgbouncer3", "haproxy1", "haproxy2", "haproxy3"] {
        let port = if name.starts_with("pgbouncer") { 6432 } else { 5432 };
        clients.push(start(name, &python, through(port)));
    }
    let await_commits = |earlier: &[usize]| {
        for ((name, client), earlier) in clients.iter().zip(earlier.iter().cycle()) {
            wait_long_until(name, || commits(client).len() > earlier + 20);
        }
    };
    await_commits(&[0]);
    deployment.machines[0].power_off();
    await_commits(&Vec::from_iter(clients.iter().map(|(_, client)| commits(client).len())));
    for (name, client) in &clients {
        let longest = commits(client).array_windows().map(|[last, next]| next - last).max();
        println!("{name}: no commit for {} ms", longest.unwrap());
    }
}
