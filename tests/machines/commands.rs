//! Every `quorate pg` command, from a machine that is not part of the cluster.

use std::cell::RefCell;
use std::fs;

use super::deployment::{BUNDLE, Deployment, HOST_NAME};
use crate::support::help::Help;
use crate::support::machines::Family;
use crate::support::{require, wait_long_until};

/// It creates a cluster of its own on the machine that runs it.
const LOCAL_ONLY: [&str; 1] = ["pg torture"];

/// Returns the commands under `path` that have no subcommands.
fn leaves(path: &[String]) -> Vec<String> {
    let help = Help::of(path);
    let children = help.subcommands().into_iter().map(|name| [path, &[name.into()]].concat());
    let found: Vec<String> = children.flat_map(|child| leaves(&child)).collect();
    if found.is_empty() { vec![path.join(" ")] } else { found }
}

/// A cluster, and the commands that have not been run on it yet.
struct Tour {
    deployment: Deployment,
    remaining: RefCell<Vec<String>>,
}

impl Tour {
    fn note(&self, arguments: &str) {
        self.remaining.borrow_mut().retain(|command| !arguments.starts_with(command.as_str()));
    }

    fn run(&self, arguments: &str) -> String {
        println!("quorate {arguments}");
        self.note(arguments);
        self.deployment.quorate(arguments)
    }

    fn query(&self, sql: &str) -> String {
        self.run(&format!("pg psql -qAtXc \"{sql}\""))
    }

    /// The source runs on the operator's machine, and has the cluster's password.
    fn import(&self) {
        let operator = &self.deployment.operator;
        let as_postgres = |script: &str| {
            let user = "setpriv --reuid=postgres --regid=postgres --clear-groups";
            operator.run(&format!("cd /var/lib/source; {user} {script}"))
        };
        operator.run(&format!(
            "install -d -o postgres /var/lib/source /run/postgresql; \
             install -o postgres {BUNDLE}/postgres.password /var/lib/source/password"
        ));
        as_postgres("initdb --no-sync --pwfile=password --encoding=UTF8 --locale=C.UTF-8 data");
        operator.run(
            "printf 'host %s postgres all scram-sha-256\\n' all replication \
             >>/var/lib/source/data/pg_hba.conf",
        );
        as_postgres("pg_ctl start --pgdata=data --log=log --options='-h 0.0.0.0'");
        as_postgres("psql -Xc 'create table imported as select 7 id'");
        let password = self.deployment.client().password;
        let start =
            format!("pg import start 'host={} user=postgres password={password}'", operator.host());

        // The endpoint caches the password's verifier, which the import replaces.
        self.deployment.client().query("select 1");
        self.run(&start);
        assert_eq!(self.deployment.client().query("select id from imported"), "7");
        assert_eq!(self.deployment.json("pg status")["is_importing"], true);
        self.run("pg import cancel");
        assert_eq!(self.query("select to_regclass('imported')"), "");
        self.run(&start);
        self.run("pg import status");
        self.note("pg import finish");
        let config = format!("--config={BUNDLE}/quorate.toml");
        let mut finish = operator.start("finish", &["quorate", "pg", "import", "finish", &config]);
        wait_long_until("the cut-over waits for the source", || {
            assert!(finish.exit_status().is_none(), "{}", finish.log());
            finish.log().contains("Stop the source")
        });
        as_postgres("pg_ctl stop --pgdata=data --mode=fast");
        wait_long_until("the import has finished", || finish.exit_status().is_some());
        assert!(finish.exit_status().unwrap().success(), "{}", finish.log());
        assert_eq!(self.query("select id from imported"), "7");
    }

    fn switch(&self) {
        let before = self.deployment.primary();
        self.run("pg switch");
        let after = self.deployment.primary();
        assert_ne!(before, after);
        self.deployment.wait_until_healthy();
        let third = 3 - before - after;
        self.run(&format!("pg switch --to {}", self.deployment.machines[third].name));
        assert_eq!(self.deployment.primary(), third);
        self.deployment.wait_until_healthy();
    }

    fn replicas(&self) {
        self.run("pg resize --replica-size 1cpu,1GB");
        let machine = &self.deployment.machines[(self.deployment.primary() + 1) % 3].name;
        self.run(&format!("pg reader add --machine {machine}"));
        let name = &self.deployment.replicas().unwrap()[0];
        assert!(self.run("pg reader list").contains(name));
        self.query("insert into notes values (2)");
        let sql = format!("select pg_is_in_recovery(), ({HOST_NAME}), max(id) from notes");
        let expected = format!("t|{machine}|2");
        wait_long_until("the replica has the row", || {
            self.run(&format!("pg psql --read-only -qAtXc \"{sql}\"")) == expected
        });
        for index in 0..3 {
            assert_eq!(self.deployment.client_of(&[index], 5433).query(&sql), expected);
        }
        self.run(&format!("pg reader remove {name}"));
        assert_eq!(self.deployment.replicas(), Some(Vec::new()));
    }

    fn backtrack(&self) {
        let time = self.query("select clock_timestamp() from pg_sleep(1)");
        self.query("drop table notes");
        self.run(&format!("pg backtrack --to '{time}'"));
        assert_eq!(self.query("select max(id) from notes"), "2");
    }

    fn create_clone(&self) {
        let operator = &self.deployment.operator;
        self.note("pg clone");
        let config = format!("--config={BUNDLE}/quorate.toml");
        // A failed start leaves the directory usable.
        let same_ports = "quorate pg clone copy --port 5442 --readers-port 5442";
        assert!(!self.deployment.shell(same_ports).output().unwrap().status.success());
        let mut clone =
            operator.start("clone", &["quorate", "pg", "clone", "copy", "--json", &config]);
        wait_long_until("the clone is fully copied", || {
            assert!(clone.exit_status().is_none(), "{}", clone.log());
            clone.log().contains(r#""event":"whole""#)
        });
        let sql = "insert into notes values (3); select sum(id) from notes";
        assert_eq!(operator.run(&format!("quorate pg psql --dir copy -qAtXc '{sql}'")), "6");
        assert_eq!(self.query("select sum(id) from notes"), "3");
        assert!(!clone.log().contains("WARN"), "{}", clone.log());
        clone.stop();
    }

    fn reset(&self) {
        self.deployment.wait_until_healthy();
        self.run("pg reset max_connections --to 77");
        self.run("pg switch");
        assert_eq!(self.query("show max_connections"), "77");
    }

    fn password(&self) {
        self.query("alter role postgres password 'forgotten'");
        assert_eq!(self.deployment.client().try_query("select 1"), None);
        self.run("pg password");
        assert_eq!(self.query("select 1"), "1");
    }

    fn stop_and_start(&self) {
        // This only ever stops a local cluster.
        assert!(!self.deployment.shell("quorate down").output().unwrap().status.success());
        assert_eq!(self.query("select 1"), "1");
        self.run("pg stop");
        assert!(!self.deployment.shell("quorate pg init").output().unwrap().status.success());
        assert!(self.run("status").contains("quorate pg start"));
        assert_eq!(self.deployment.json("pg status")["answers"], false);
        self.run("pg start");
        assert_eq!(self.query("select sum(id) from notes"), "3");
    }

    fn upgrade(&self) {
        let bin = require::newer_postgres();
        let version = || self.query("show server_version_num").parse::<u32>().unwrap();
        let before = version();
        self.run(&format!("pg upgrade --bin {}", fs::canonicalize(bin).unwrap().display()));
        assert!(version() > before);
        assert_eq!(self.query("select sum(id) from notes"), "3");
    }
}

#[test]
#[ignore = "long: needs PostgreSQL 15 and 18, FUSE, root and dnsmasq"]
fn every_pg_command_works_from_a_fourth_machine() {
    let deployment = Deployment::start("machines-commands", Family::V4);
    let tour = Tour { deployment, remaining: leaves(&["pg".into()]).into() };
    tour.run("pg init");
    tour.run("pg status");
    tour.import();
    tour.query("create table notes as select 1 id");
    tour.deployment.wait_until_healthy();
    tour.switch();
    tour.replicas();
    tour.backtrack();
    tour.create_clone();
    tour.reset();
    tour.password();
    tour.stop_and_start();
    tour.upgrade();
    tour.run("scrub");
    assert_eq!(*tour.remaining.borrow(), LOCAL_ONLY, "the commands that were not run");
}
