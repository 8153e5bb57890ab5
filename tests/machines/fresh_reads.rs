//! Reads after commits on three machines, directly and through PgBouncer, across failovers, and the
//! promotion of a replica.
//!
//! Each machine has clients of its own, which keep reading there while it is cut off.

use std::fs;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::thread;
use std::time::Duration;

use postgres::{Client, Config, NoTls, SimpleQueryMessage};

use super::deployment::{BUNDLE, Deployment, HOST_NAME};
use crate::support::machines::{Family, Login};
use crate::support::{require, wait_long_until, wait_until};

const READ: &str = "select n from beat";

/// How soon a client gives a lost machine up.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause after a failed connection.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Lets clients of other machines in without TLS, which the driver lacks.
const ADMIT: &str = "copy (select 'host all postgres all scram-sha-256') \
    to program 'cat >>pg_hba.conf'; select pg_reload_conf()";

#[derive(Default)]
struct Tally {
    /// The highest value whose commit has been acknowledged.
    acknowledged: AtomicI64,
    reads: AtomicU64,
    pooled_reads: AtomicU64,
    stale: AtomicU64,
    is_over: AtomicBool,
}

/// Ends the clients, also after a failed assertion.
struct Ending<'a>(&'a Tally);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

impl Tally {
    /// Repeats `request` on the machine of `login`, and reconnects after each error.
    fn repeat(
        &self,
        login: &Login,
        config: &Config,
        mut request: impl FnMut(&mut Client) -> Result<(), postgres::Error>,
    ) {
        login.join_network();
        let mut session = None;
        while !self.is_over.load(SeqCst) {
            session = session.or_else(|| config.connect(NoTls).ok());
            if session.as_mut().is_none_or(|client| request(client).is_err()) {
                session = None;
                thread::sleep(RETRY_DELAY);
            }
        }
    }

    fn write(&self, client: &mut Client) -> Result<(), postgres::Error> {
        let rows = client.query_typed("update beat set n = n + 1 returning n", &[])?;
        self.acknowledged.fetch_max(rows[0].get(0), SeqCst);
        Ok(())
    }

    /// Reads with either protocol in turn.
    fn read(&self, client: &mut Client) -> Result<(), postgres::Error> {
        let acknowledged = self.acknowledged.load(SeqCst);
        let seen: i64 = if self.reads.load(SeqCst).is_multiple_of(2) {
            client.query_typed(READ, &[])?[0].get(0)
        } else {
            let messages = client.simple_query(READ)?;
            let SimpleQueryMessage::Row(row) = &messages[1] else { panic!("no row") };
            row.get(0).unwrap().parse().unwrap()
        };
        self.reads.fetch_add(1, SeqCst);
        self.stale.fetch_add((seen < acknowledged).into(), SeqCst);
        Ok(())
    }
}

fn start(name: &str) -> Deployment {
    require::program("pgbouncer");
    let deployment = Deployment::start(name, Family::V4);
    deployment.client().query("create table beat as select 0::bigint n");
    deployment.client().query(ADMIT);
    deployment
}

/// Moves the primary in one of three ways, and returns once the cluster is whole again.
fn fail_over(deployment: &Deployment, tally: &Tally, number: u64) {
    let old = deployment.primary();
    let machine = &deployment.machines[old];
    match number % 3 {
        0 => machine.disconnect(),
        1 => drop(machine.run("pkill -KILL -f '[w]riter.toml'")),
        _ => drop(deployment.quorate("pg switch")),
    }
    let survivor = deployment.client_of(&[(old + 1) % 3], 5432);
    wait_long_until("another machine runs the primary", || {
        survivor.try_query(HOST_NAME).is_some_and(|name| name != machine.name)
    });
    let before = tally.acknowledged.load(SeqCst);
    wait_long_until("commits continue", || tally.acknowledged.load(SeqCst) > before + 100);
    machine.reconnect();
    deployment.wait_until_healthy();
}

/// Makes so many `reads` and `failovers`, and returns the number of stale reads.
fn count_stale_reads(deployment: &Deployment, reads: u64, failovers: u64) -> u64 {
    let Deployment { machines, operator, .. } = deployment;
    let password = fs::read_to_string(operator.path(BUNDLE).join("postgres.password")).unwrap();
    let addresses = machines.each_ref().map(|machine| machine.address().to_string());
    let config = |hosts: &[String], port| {
        let mut config = Config::new();
        hosts.iter().for_each(|host| _ = config.host(host));
        config.port(port).user("postgres").password(password.trim());
        config.connect_timeout(CLIENT_TIMEOUT).tcp_user_timeout(CLIENT_TIMEOUT);
        config.keepalives_idle(CLIENT_TIMEOUT).keepalives_interval(CLIENT_TIMEOUT);
        config
    };
    let settings = format!(
        "[databases]\npostgres = host={} port=5433 user=postgres password={}\n[pgbouncer]\n\
         listen_addr = 127.0.0.1\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\n\
         default_pool_size = 3\nserver_login_retry = 1\nserver_connect_timeout = 2\n\
         query_timeout = 10\n",
        addresses.join(","),
        password.trim()
    );
    operator.write("/etc/pooler.ini", &settings);
    let pooler =
        operator.start("pgbouncer", &["pgbouncer", "-q", "-u", "postgres", "/etc/pooler.ini"]);
    let (tally, own) = (&Tally::default(), &["127.0.0.1".into()]);
    let (writing, direct, pooled) =
        (&config(&addresses, 5432), &config(own, 5433), &config(own, 6432));
    let (logins, operator) = (machines.each_ref().map(|it| Login::clone(it)), &**operator);
    thread::scope(|scope| {
        let _ending = Ending(tally);
        scope.spawn(|| tally.repeat(operator, writing, |client| tally.write(client)));
        for login in logins.iter().chain(&logins) {
            scope.spawn(|| tally.repeat(login, direct, |client| tally.read(client)));
            let read = |client: &mut Client| {
                tally.read(client).inspect(|()| _ = tally.pooled_reads.fetch_add(1, SeqCst))
            };
            scope.spawn(move || tally.repeat(operator, pooled, read));
        }
        for number in 0..=failovers {
            while tally.reads.load(SeqCst) < reads * (number + 1) / (failovers + 1) {
                let before = tally.reads.load(SeqCst);
                wait_long_until("reads continue", || tally.reads.load(SeqCst) > before + 100);
            }
            if number < failovers {
                fail_over(deployment, tally, number);
            }
        }
    });
    drop(pooler);
    let [reads, pooled, stale] =
        [&tally.reads, &tally.pooled_reads, &tally.stale].map(|it| it.load(SeqCst));
    let commits = tally.acknowledged.load(SeqCst);
    println!("{stale} of {reads} reads were stale; {pooled} were pooled; {commits} commits");
    assert!(pooled > reads / 20 && pooled < reads, "{pooled} of {reads}");
    stale
}

fn add_replicas(deployment: &Deployment) {
    for machine in &deployment.machines {
        deployment.quorate(&format!("pg reader add --machine {}", machine.name));
    }
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and PgBouncer"]
fn a_fenced_primary_and_its_replica_serve_no_stale_read() {
    let deployment = start("machines-fresh");
    assert_eq!(count_stale_reads(&deployment, 2000, 1), 0, "the primary serves the reads");
    let primary = &deployment.machines[deployment.primary()].name;
    deployment.quorate(&format!("pg reader add --machine {primary}"));
    assert_eq!(count_stale_reads(&deployment, 2000, 1), 0);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and PgBouncer"]
fn none_of_a_million_reads_is_stale_unless_reads_are_eventual() {
    let deployment = start("machines-fresh-million");
    add_replicas(&deployment);
    assert_eq!(count_stale_reads(&deployment, 1_000_000, 10), 0);
    deployment.client().query("alter role postgres set quorate.reads = 'eventual'");
    assert!(count_stale_reads(&deployment, 20_000, 1) > 0);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_promoted_replica_and_the_old_primary_exchange_their_machines() {
    let mut deployment = Deployment::start("machines-promotion", Family::V4);
    let name = |deployment: &Deployment, index: usize| deployment.machines[index % 3].name.clone();
    let first = deployment.primary();
    for index in [first + 1, first + 2] {
        deployment.quorate(&format!("pg reader add --machine {}", name(&deployment, index)));
    }
    let runs_on = |deployment: &Deployment, replica: &str, index: usize| {
        let psql = format!("quorate pg psql --on {replica} -AtXc \"{HOST_NAME}\"");
        wait_long_until(&format!("{replica} runs on machine {index}"), || {
            let output = deployment.shell(&psql).output().unwrap();
            String::from_utf8_lossy(&output.stdout).trim() == name(deployment, index)
        });
    };
    let started =
        || deployment.quorate("pg psql --on reader1 -AtXc 'select pg_postmaster_start_time()'");
    let before = started();
    let result = deployment.json("pg switch --to reader2");
    assert_eq!(
        (&result["to"], &result["replica"]),
        (&name(&deployment, first + 2).into(), &"reader2".into())
    );
    runs_on(&deployment, "reader2", first);
    assert_eq!(started(), before, "the other replica continues");

    deployment.wait_until_healthy();
    let lost = (first + 2) % 3;
    deployment.machines[lost].power_off();
    let survivor = deployment.client_of(&[first], 5432);
    let successor = survivor.try_query(HOST_NAME).unwrap();
    let (promoted, index) = if successor == name(&deployment, first) {
        ("reader2", first)
    } else {
        ("reader1", first + 1)
    };
    runs_on(&deployment, promoted, index);
    deployment.boot(lost);
    runs_on(&deployment, promoted, lost);
    deployment.wait_until_healthy();
    assert_eq!(deployment.replicas().unwrap(), ["reader1", "reader2"]);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_replica_beside_no_standby_writer_is_promoted_with_its_working_set() {
    let deployment = Deployment::start("machines-warm-promotion", Family::V4);
    deployment.client().query("create table wide as select generate_series(1, 300000) id");
    deployment.client().query("checkpoint");
    add_replicas(&deployment);
    deployment.wait_until_healthy();
    let mut machines = deployment.machines.iter().zip(1..);
    let (cold, number) = machines
        .find(|(machine, _)| machine.run("pgrep -f '[w]riter.toml' || true").trim().is_empty())
        .unwrap();
    deployment.quorate(&format!("pg psql --on reader{number} -c 'select count(*) from wide'"));
    let set = format!("cat /var/lib/quorate/reader{number}/working-set.txt || true");
    wait_long_until("the set has the table", || cold.run(&set).split(' ').count() > 150);
    deployment.quorate(&format!("pg switch --to reader{number}"));
    let log =
        format!("grep 'mirror confirmed' /var/lib/quorate/{}/messages.txt || true", cold.name);
    let mut bytes = None;
    wait_until("the primary has found a mirror", || {
        let line = cold.run(&log);
        bytes = line.split(' ').find_map(|word| word.strip_prefix("bytes=")?.parse().ok());
        bytes.is_some()
    });
    assert!(bytes > Some(8_u64 << 20), "{bytes:?}");
}
