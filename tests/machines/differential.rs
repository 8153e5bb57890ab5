//! Takes an awkward database through each operation, and compares it with stock PostgreSQL's.

mod fingerprint;
mod site;

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use self::fingerprint::{compare, contents, everything, logins};
use self::site::{AS_POSTGRES, PEER, PRIMARY, READER, STOCK, Site};
use crate::support::machines::output_of;
use crate::support::markdown::code_blocks;
use crate::support::{Process, read_file, require, wait_long_until};

/// The stock server that the database is moved out to.
const MOVED: u16 = 6003;

/// As containers are configured: on the command line, with PostgreSQL's defaults otherwise.
const OPTIONS: &str = "-h 0.0.0.0 -k . -c wal_level=logical -c search_path=app,public \
    -c default_transaction_isolation=\"repeatable read\" --statement-timeout=5min \
    -c log_statement=ddl -c app.tenant=7";

const RULES: &str = "local all all trust
host all banned all reject
host all certified all radius radiusservers=127.0.0.1 radiussecrets=none
host all legacy all md5
host postgres +staff all scram-sha-256
host all +staff all reject
host all,replication all all scram-sha-256
";

const CHANGES: &str = "insert into app.orders (name) values ('late');
    update app.orders set amount = 0.1 where id = 1; delete from app.orders where id = 2;
    update app.audit set id = -id;
    alter system set work_mem = '6MB'; select pg_reload_conf()";

impl Site {
    fn create_stock(&self, port: u16) {
        self.run(&format!("{AS_POSTGRES} initdb -N --data-checksums --pwfile=password {port}"));
        let write =
            |name, text| self.operator().write(&format!("/var/lib/stock/{port}/{name}"), text);
        write("postgresql.conf", "fsync = off\n");
        write("pg_hba.conf", RULES);
    }

    fn control(&self, port: u16, action: &str, options: &str) {
        let options = format!("-p {port} {OPTIONS} {options}");
        self.run(&format!("{AS_POSTGRES} pg_ctl {action} -D {port} -l {port}.log -o '{options}'"));
    }

    fn create_source(&self) {
        self.create_stock(STOCK);
        self.control(STOCK, "start", "");
        self.query(STOCK, include_str!("differential/awkward.sql"));
    }

    fn subscribe(&self, subscriber: u16, publisher: u16, name: &str) {
        let connection = format!("{} password={}", self.address(publisher), self.password);
        let create =
            format!("create subscription {name} connection '{connection}' publication {name}");
        self.query(subscriber, &create);
        self.wait_for(subscriber, "select srsubstate from pg_subscription_rel", "r");
    }

    fn on_both(&self, sql: &str) {
        [STOCK, PRIMARY].into_iter().for_each(|port| drop(self.query(port, sql)));
    }

    fn import(&self) {
        self.create_source();
        self.create_stock(PEER);
        self.control(PEER, "start", "-c wal_retrieve_retry_interval=200");
        self.query(
            PEER,
            "create schema app; create table inbound (id serial primary key);
             create table outbound (id int primary key, filler text);
             create publication inbound for table inbound",
        );
        self.subscribe(STOCK, PEER, "inbound");
        self.query(STOCK, "select lo_from_bytea(0, 'large')");
        let notes = self.run(&format!("quorate pg import start '{}'", self.address(STOCK)));
        self.query(STOCK, CHANGES);
        self.query(
            STOCK,
            "copy (select) to program 'cat; sed -i /legacy/s/all/postgres/ pg_hba.conf'",
        );
        let mut finish = self.shell("quorate pg import finish");
        let mut finish =
            Process(finish.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());
        let mut lines = BufReader::new(finish.0.stderr.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("Stop the source")));
        self.control(STOCK, "stop", "");
        assert!(finish.0.wait().unwrap().success());
        self.control(STOCK, "start", "-c max_logical_replication_workers=0");
        self.query(STOCK, "select pg_promote()");
        self.query(
            STOCK,
            "alter subscription inbound disable; alter subscription inbound set (slot_name = none);
             drop subscription inbound",
        );
        self.control(STOCK, "restart", "");
        compare(self, PRIMARY, "the import", everything);
        assert!(notes.contains("itself") && notes.contains("inbound"), "{notes}");
        self.subscribe(PEER, PRIMARY, "outbound");
    }

    /// Changes settings and rules, through files that the configuration refers to.
    fn reload(&self) {
        self.run("quorate pg reader add");
        self.on_both(
            r"copy (select 'lock_timeout = 8min') to program 'mkdir more; cat >more/own.conf';
            copy (select 'include_dir more') to program 'cat >>postgresql.conf';
            copy (select 'clerk') to program 'cat >leavers; sed -i \
              -e ''1i local all @leavers reject'' \
              -e ''1i host all @leavers all reject'' pg_hba.conf';
            alter system set idle_in_transaction_session_timeout = '7min'; select pg_reload_conf()",
        );
        self.compare_replica("a reload");
    }

    fn compare_replica(&self, after: &str) {
        let state = "select current_setting('lock_timeout'), version()";
        let expected = self.query(PRIMARY, state);
        self.wait_for(READER, &format!("{state} where pg_is_in_recovery()"), &expected);
        compare(self, READER, after, everything);
    }

    /// Checks that new rows arrive in both directions, and that none is missing.
    fn check_replication(&self) {
        for (table, from, to) in [("inbound", PEER, PRIMARY), ("outbound", PRIMARY, PEER)] {
            let rows = format!("select count(*), sum(id) from {table}");
            let expected = self.query(from, &format!("insert into {table} default values; {rows}"));
            self.wait_for(to, &rows, &expected);
        }
    }

    /// Runs a command that stops the primary, while its subscriber and its archive are behind.
    fn stop_with_backlog(&self, command: &str) {
        let lock = "begin; lock outbound; select pg_sleep(240)";
        let _locker = Process(self.psql(PEER, lock).stderr(Stdio::null()).spawn().unwrap());
        let locker = "from pg_stat_activity where wait_event = 'PgSleep'";
        self.wait_for(PEER, &format!("select count(*) {locker}"), "1");
        let segment = self.query(
            PRIMARY,
            "insert into outbound (filler) select repeat('x', 30000) from generate_series(1, 1000);
             select pg_walfile_name(pg_current_wal_lsn())",
        );
        let count = "select count(*) from outbound";
        let expected = self.query(PRIMARY, count);
        let client = self.psql(PRIMARY, "select pg_sleep(240)").stderr(Stdio::null()).spawn();
        let mut client = Process(client.unwrap());
        self.wait_for(PRIMARY, &format!("select count(*) {locker}"), "1");
        let mut stop = Process(self.shell(&format!("{command} >stop.log 2>&1")).spawn().unwrap());
        wait_long_until("the shutdown has begun", || {
            [&mut client, &mut stop].into_iter().any(|it| it.0.try_wait().unwrap().is_some())
        });
        // Longer than a switchover waits.
        self.query(PEER, &format!("select pg_sleep(4), pg_terminate_backend(pid) {locker}"));
        assert!(stop.0.wait().unwrap().success(), "{}", self.run("cat stop.log"));
        assert_eq!(self.query(PEER, count), expected, "{command}");
        let archived = format!("/var/tmp/{segment}");
        assert!(self.servers().iter().any(|it| it.path(&archived).exists()), "{command}");
    }

    fn upgrade(&mut self, newer: String) {
        let old = self.query(STOCK, "select setting from pg_config where name = 'BINDIR'");
        self.stop_with_backlog(&format!("quorate pg upgrade --bin {newer}"));
        self.control(STOCK, "stop", "");
        self.newer = Some(newer);
        self.run(&format!("{AS_POSTGRES} mv {STOCK} old"));
        self.create_stock(STOCK);
        self.run(&format!(
            "{AS_POSTGRES} sh -c 'pg_upgrade -N -b {old} -d old -D {STOCK} && \
             cp -r old/*.conf old/more old/leavers {STOCK}'"
        ));
        self.control(STOCK, "start", "");
        compare(self, PRIMARY, "the upgrade", everything);
        self.check_replication();
    }

    /// Runs the commands of the manual.
    fn move_out(&self) {
        for block in code_blocks(&read_file("docs/postgres/moving-out.md"), "sh") {
            let user = if block.starts_with("quorate") { "" } else { AS_POSTGRES };
            if block.contains("pg stop") {
                self.on_both("insert into app.events values ('2030-01-01')");
            }
            let mut command = self.shell(&format!("{user} sh -ec \"$BLOCK\""));
            command.env("BLOCK", block).env("CLUSTER", self.address(PRIMARY));
            output_of(command.env("PGDATA", "moved").env("PGPORT", MOVED.to_string()));
        }
        compare(self, MOVED, "moving out", everything);
    }
}

fn take_through_all_operations(mut site: Site) {
    let newer = require::newer_postgres();
    site.import();
    site.check_replication();
    site.reload();
    site.on_both(
        "create unlogged table staging as select 1; alter system set archive_mode = on;
         alter system set max_files_per_process = 900",
    );
    site.query(PRIMARY, "alter system set archive_command = 'sleep 2; touch /var/tmp/%f'");
    site.control(STOCK, "restart", "");
    site.run("quorate pg switch");
    compare(&site, PRIMARY, "a switchover", everything);
    site.wait_for(READER, "show max_files_per_process", "900");
    site.check_replication();

    site.stop_with_backlog("quorate pg stop");
    site.restart();
    compare(&site, PRIMARY, "a restart", everything);
    site.check_replication();
    if site.run("postgres -V") != site.run(&format!("{newer}/postgres -V")) {
        site.upgrade(newer);
    }
    // A standby cannot read it.
    site.on_both("drop table staging");
    site.compare_replica("all operations");
    site.move_out();
}

fn import_without_a_superuser(site: &Site) {
    site.create_source();
    let start = format!(
        "PGPASSWORD=master quorate pg import start --refresh-views '{} user=master'",
        site.address(STOCK)
    );
    let state = || (everything(site, STOCK), site.query(STOCK, "table pg_replication_slots"));
    let before = state();
    site.run(&format!("{start}; quorate pg import cancel"));
    assert!(state() == before, "a cancelled import has changed the source");

    site.run(&start);
    site.query(STOCK, CHANGES);
    let notes = site.run("quorate pg import finish");
    assert_eq!(logins(site, STOCK), [""; 0], "the source is closed");
    let reopening = notes.lines().find_map(|line| line.split_once("run in template1: "));
    output_of(site.psql(STOCK, reopening.unwrap().1).env("PGDATABASE", "template1"));
    compare(site, PRIMARY, "a logical import", contents);
    assert_eq!(
        logins(site, PRIMARY),
        ["master logs in to postgres", "master logs in to it's $odd"]
    );
    assert_eq!(site.query(STOCK, "table pg_replication_slots"), "");
    site.run("quorate pg reader add");
    compare(site, READER, "a logical import", contents);
}

#[test]
#[ignore = "long: needs PostgreSQL 18, FUSE, root and dnsmasq"]
fn a_local_cluster_behaves_as_stock_postgresql() {
    take_through_all_operations(Site::local("differential-local"));
}

#[test]
#[ignore = "long: needs PostgreSQL 18, FUSE, root and dnsmasq"]
fn three_machines_behave_as_stock_postgresql() {
    take_through_all_operations(Site::machines("differential-machines"));
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_logical_import_equals_its_source() {
    import_without_a_superuser(&Site::local("differential-logical-local"));
    import_without_a_superuser(&Site::machines("differential-logical-machines"));
}
