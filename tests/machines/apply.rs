//! `quorate apply`.

use std::fs;

use serde_json::{Value, json};

use super::deployment::Deployment;
use crate::support::machines::Family;
use crate::support::{PROGRAM, read_file, wait_long_until};

const STARTED: &str = "select pg_postmaster_start_time()";

const CRASH_FILE: &str = "/var/lib/crash";

/// A cluster with a replica, and its first `quorate.toml`.
struct Site {
    deployment: Deployment,
    original: String,
}

impl Site {
    fn start(name: &str) -> Self {
        let deployment = Deployment::start(name, Family::V4);
        deployment.quorate("pg reader add");
        let original =
            fs::read_to_string(deployment.operator.path("cluster/quorate.toml")).unwrap();
        Self { deployment, original }
    }

    fn declare(&self, tables: &str) {
        self.deployment
            .operator
            .write("cluster/quorate.toml", &format!("{}{tables}\n", self.original));
    }

    fn apply(&self) -> Value {
        let report = self.deployment.json("apply");
        assert!(report["error"].is_null(), "{report}");
        report
    }

    /// Returns what `script` prints, which must be the same on all machines.
    fn on_each(&self, script: &str) -> String {
        let [first, others @ ..] = self.deployment.machines.each_ref().map(|own| own.run(script));
        assert!(others.iter().all(|other| *other == first), "{first} {others:?}");
        first
    }

    fn wait_for_servers(&self, sql: &str, expected: &str) {
        for (port, is_replica) in [(5432, "not"), (5433, "")] {
            let client = self.deployment.client_of(&[0, 1, 2], port);
            let sql = format!("select {sql} where {is_replica} pg_is_in_recovery()");
            wait_long_until(&sql, || {
                client.try_query(&sql).is_some_and(|own| own.starts_with(expected))
            });
        }
    }

    fn epoch(&self) -> u64 {
        self.deployment.json("status")["writer"]["epoch"]["counter"].as_u64().unwrap()
    }
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn each_routine_change_is_one_command() {
    let site = Site::start("machines-apply");
    let Deployment { operator, machines, .. } = &site.deployment;
    let workload = site.deployment.start_workload();
    let step = |name: &str, switchovers: u64| {
        site.deployment.wait_until_healthy();
        workload.end_phase("between changes");
        let before = site.epoch();
        let report = site.apply();
        assert_ne!(report["changes"], json!([]), "{name}");
        assert_eq!(site.epoch() - before, switchovers, "{name}: {report}");
        assert_eq!(site.deployment.json("apply --dry-run")["changes"], json!([]), "{name}");
        report
    };
    let change = |name: &str, switchovers: u64| {
        let report = step(name, switchovers);
        let outcome = workload.end_phase(name);
        assert!(switchovers > 0 || outcome.disconnects.is_empty(), "{name}: {outcome:?}");
        report
    };

    site.declare(&format!("[database]\ndeny = ['{}']", machines[0].address()));
    change("an address rule", 0);
    for machine in &machines[1..] {
        let refusal = machines[0].run(&format!("psql -wh {} 2>&1 || true", machine.host()));
        assert!(refusal.contains("`allow` and `deny`"), "{refusal}");
    }
    for limit in ["150", "80"] {
        site.declare(&format!("[postgresql]\nmax_connections = {limit}"));
        change(&format!("max_connections = {limit}"), 1);
        site.wait_for_servers("current_setting('max_connections')", limit);
    }
    let library = "[postgresql]\nshared_preload_libraries = ['pg_stat_statements']\n\
        pg_stat_statements.max = 200\n";
    site.declare(library);
    change("a preloaded library", 1);
    site.wait_for_servers("current_setting('pg_stat_statements.max')", "200");

    let password = operator.run("cat cluster/postgres.password");
    let old_client = site.deployment.client();
    operator.write("cluster/postgres.password", "new secret\r\n");
    change("a password", 0);
    assert_eq!(old_client.try_query("select 1"), None);
    site.deployment.quorate("pg psql -c 'select 1'");
    operator.write("cluster/postgres.password", &password);
    change("the previous password", 0);

    operator.run("quorate configure --into cluster");
    change("renewed certificates", 0);
    let digest = |path| format!("cat {path}/certificates/postgres.pem | sha256sum");
    assert_eq!(site.on_each(&digest("/etc/quorate")), operator.run(&digest("cluster")));

    let release = site.deployment.client().query("select split_part(version(), ' ', 2)");
    let newer = format!("{}{}", &release[..release.len() - 2], "99");
    site.on_each(&format!(
        r"bin=$(pg_config --bindir)
        LC_ALL=C sed 's/{}\([\x00 ]\|$\)/{newer}\1/g' $bin/postgres >/tmp/postgres
        chmod 755 /tmp/postgres; mount --bind /tmp/postgres $bin/postgres",
        release.replace('.', r"\.")
    ));
    change("a minor upgrade", 1);
    site.wait_for_servers("current_setting('server_version')", &newer);

    site.declare(&format!("{library}max_connections = 120\n[storage]\nscrub_seconds = 9000"));
    let report = change("a key of the machines, and a setting", 1);
    assert_eq!(report["restarted"].as_array().unwrap().len(), 3, "{report}");
    site.on_each("grep -q 9000 /var/lib/quorate/*.1/node.toml");
    site.wait_for_servers("current_setting('max_connections')", "120");

    site.on_each("cd /usr/local/bin; { cat quorate; echo; } >new; chmod 755 new; mv new quorate");
    assert_eq!(change("a new program", 1)["changes"][0]["name"], "Quorate");
    machines.iter().for_each(|machine| machine.install(PROGRAM.as_ref()));
    workload.verify();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_change_that_fails_leaves_the_previous_configuration() {
    let site = Site::start("machines-apply-failure");
    let Deployment { operator, machines, .. } = &site.deployment;
    let started = site.deployment.client().query(STARTED);
    let is_unchanged = |cause: &str| {
        let error = site.deployment.json("apply")["error"].to_string();
        assert!(error.contains(cause), "{error}");
        assert_eq!(site.on_each("cat /etc/quorate/quorate.toml"), site.original.trim());
        assert_eq!(site.deployment.client().query(STARTED), started);
    };

    machines[2].run("mount --bind -o ro /etc/quorate /etc/quorate");
    site.declare("[database]\ndeny = ['192.0.2.1']");
    is_unchanged("on `db3`: cannot write");
    machines[2].run("umount /etc/quorate");

    site.declare("[ports]\nstatus = 7401");
    is_unchanged("cannot change while");

    site.declare("");
    operator.run("cd cluster/certificates; cp postgres.pem kept; head -n 3 kept >postgres.pem");
    is_unchanged("postgres.pem");
    operator.run("cd cluster/certificates; mv kept postgres.pem");

    // PostgreSQL's OpenSSL would not load it.
    operator.run(
        "cd cluster/certificates; cp postgres.pem kept
        new='openssl req -x509 -newkey rsa:2048 -nodes -days 90'
        $new -subj /CN=Weak -keyout weak.pem -out weak.pem 2>/dev/null
        $new -subj /CN=db -sha1 -CA weak.pem -keyout - >postgres.pem 2>/dev/null",
    );
    is_unchanged("too weak");
    operator.run(
        "cd cluster/certificates; mv kept postgres.pem; cp postgres.pem ../server/certificates",
    );

    // A rollback brings no revoked password back.
    site.deployment.client().query("alter role postgres password 'revoked'");
    operator
        .run("echo revoked | tee cluster/operator/postgres.password >cluster/postgres.password");
    site.declare("[postgresql]\nsession_preload_libraries = 'absent'");
    is_unchanged("rolled back");

    // Only its start shows that the machine lacks this address.
    let last =
        machines.iter().rposition(|own| own.name != machines[site.deployment.primary()].name);
    let host = format!("host = \"{}\"", machines[last.unwrap()].host());
    let edited = site.original.replace(&host, &format!("{host}\nlisten = \"192.0.2.1\""));
    operator.write("cluster/quorate.toml", &edited);
    is_unchanged("rolled back");
    site.deployment.wait_until_healthy();

    // An authority of the user's own stays, wherever it was put.
    site.declare("");
    let issue = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
        -subj /CN=Own -keyout - -days 90 2>/dev/null";
    machines[0].run(&format!("{issue} >/etc/quorate/certificates/postgres.pem"));
    operator.run("quorate configure --into cluster");
    assert!(site.apply()["notes"].to_string().contains("`db1` keeps"));
    let subject = "openssl x509 -noout -subject -in /etc/quorate/certificates/postgres.pem";
    assert!(machines[0].run(subject).contains("Own"));
    operator.run(&format!("{issue} >cluster/server/certificates/postgres.pem"));
    operator.run("quorate configure --into cluster");
    site.apply();
    assert!(site.on_each(subject).contains("Own"));
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_killed_supervisor_leaves_one_configuration_on_all_machines() {
    let mut site = Site::start("machines-apply-kills");
    let unit = read_file("operations/systemd/quorate.service");
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let script =
        format!("while :; do QUORATE_TEST_CRASH_FILE={CRASH_FILE} {command}; sleep 0.2; done");
    site.deployment.services.iter_mut().for_each(|service| service.take().unwrap().stop());
    let _services =
        site.deployment.machines.each_ref().map(|own| own.start("loop", &["sh", "-c", &script]));
    let mut expected = (site.original.trim().to_string(), 100);
    let points = ["before-rollout", "rollout", "replicas", "machine", "switched"];
    for (point, limit) in points.into_iter().zip(101..) {
        site.deployment.wait_until_healthy();
        site.declare(&format!(
            "[storage]\nscrub_seconds = {limit}00\n[postgresql]\nmax_connections = {limit}"
        ));
        site.on_each(&format!("echo {point} >{CRASH_FILE}"));
        let outcome = site.deployment.json("apply");
        let killed = site
            .deployment
            .machines
            .iter()
            .map(|own| own.run(&format!("rm {CRASH_FILE} || echo killed")));
        assert!(String::from_iter(killed).contains("killed"), "{point}: {outcome}");
        if outcome["error"].is_null() {
            expected = (site.deployment.operator.run("cat cluster/quorate.toml"), limit);
        } else {
            assert_eq!(outcome["code"], "rolled_back", "{point}: {outcome}");
        }
        println!("{point}: {outcome}");
        assert_eq!(site.on_each("cat /etc/quorate/quorate.toml"), expected.0, "{point}");
        site.wait_for_servers("current_setting('max_connections')", &expected.1.to_string());
    }
    assert_ne!(expected.1, 100, "no change was finished");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn nothing_old_undoes_a_change() {
    let mut site = Site::start("machines-apply-old");
    let away = (site.deployment.primary() + 1) % 3;
    site.deployment.services[away].take().unwrap().stop();
    let Deployment { operator, machines, .. } = &site.deployment;
    let denied = machines[(away + 1) % 3].clone();
    operator.run("cp -a cluster/operator old");
    operator.write("cluster/postgres.password", "new secret");
    site.declare(&format!("[database]\ndeny = ['{}']", machines[(away + 1) % 3].address()));
    site.apply();

    let partial = "cp -a old partial; cp cluster/operator/*.* partial";
    operator.run(partial);
    assert_eq!(
        site.deployment.json("apply --config partial/quorate.toml")["revision"],
        json!(null)
    );
    let stale = site.deployment.json("apply --config old/quorate.toml");
    assert!(stale["error"].to_string().contains("postgres.password"), "{stale}");
    assert_eq!(site.deployment.client().query("select 1"), "1");

    // The returning machine has the old rules. Its first clients wait for the primary.
    let attempts = format!(
        "until PGPASSWORD='new secret' psql -U postgres -h {} -c 'select 4711' 2>&1 |
            grep -E '4711|deny'; do :; done",
        machines[away].host()
    );
    std::thread::scope(|scope| {
        let first = scope.spawn(|| denied.run(&attempts));
        site.deployment.restart_service(away);
        let first = first.join().unwrap();
        assert!(first.contains("`allow` and `deny`"), "{first}");
    });

    site.deployment.wait_until_healthy();
    site.deployment.quorate("apply --force --config old/quorate.toml");
    let stale = site.deployment.json("apply");
    assert_eq!(stale["code"], "conflict", "{stale}");
    site.deployment.quorate("pg stop");
    let stopped = site.deployment.json("apply --force");
    assert!(stopped["error"].to_string().contains("password cannot be set"), "{stopped}");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_machine_whose_replica_has_moved_is_ready() {
    let deployment = Deployment::start_with("machines-apply-moved", Family::V4, "replicas = 1\n");
    deployment.quorate("pg switch --to db1");
    wait_long_until("the replica is open", || {
        deployment.client_of(&[0], 5433).try_query("select pg_is_in_recovery()") == Some("t".into())
    });
    deployment.quorate("pg switch --to reader1");
    deployment.wait_until_healthy();
    let file = deployment.operator.path("cluster/quorate.toml");
    let tables = "replicas = 1\n[storage]\nscrub_seconds = 9000\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + tables).unwrap();
    let report = deployment.json("apply");
    assert_eq!(report["restarted"].as_array().map(Vec::len), Some(3), "{report}");
}
