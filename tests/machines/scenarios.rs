//! One list of scenarios, on one machine under `quorate up` and on three under `quorate serve`.

use std::process::Command;

use serde_json::Value;

use super::deployment::Deployment;
use crate::support::machines::{Family, Machine, output_of, start_network};
use crate::support::wait_long_until;

const DATA: &str = "/var/lib/quorate";

type Scenario = fn(&Site<'_>);

const SCENARIOS: [(&str, Scenario); 8] = [
    ("overview", the_status_opens_with_an_overview),
    ("operations", operations_print_json_and_their_errors_have_codes),
    ("undo", a_backtrack_can_be_undone),
    ("crash", the_log_of_a_crashed_writer_is_kept),
    ("standby", a_hung_standby_degrades_the_cluster),
    ("postmaster", a_hung_postmaster_causes_a_failover),
    ("lost disk", a_lost_disk_is_replaced),
    ("crash loop", a_node_in_a_crash_loop_is_replaced),
];

struct Site<'a> {
    machines: &'a [Machine],
    /// Returns the operator's command with this subcommand and these arguments.
    command: &'a dyn Fn(&str, &str) -> Command,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value}")).into()
}

impl Site<'_> {
    fn run(&self, command: &str, arguments: &str) -> String {
        output_of(&mut (self.command)(command, arguments))
    }

    /// Returns the JSON that a command prints, whatever its exit code.
    fn json(&self, command: &str) -> Value {
        let output = (self.command)(command, "--json").output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    fn query(&self, sql: &str) -> String {
        self.run("pg psql", &format!("-qAtXc '{sql}'"))
    }

    fn on_all(&self, script: &str) {
        self.machines.iter().for_each(|machine| drop(machine.run(script)));
    }

    /// Signals the node or the writer `name`. Each machine has its own process IDs.
    fn signal(&self, signal: &str, name: &str) {
        self.on_all(&format!("pkill -{signal} -f '{DATA}/{name}/(node|writer).toml' || true"));
    }

    fn nodes(&self) -> Vec<String> {
        let status = self.json("status");
        status["nodes"].as_array().into_iter().flatten().map(|node| text(&node["name"])).collect()
    }

    /// Waits until the cluster is healthy with exactly one standby, and returns that status.
    fn settled(&self) -> Value {
        let mut status = Value::Null;
        wait_long_until("the cluster is healthy", || {
            status = self.json("status");
            status["overview"]["health"] == "healthy"
                && status["others"][1].is_null()
                && status["nodes"][6].is_null()
        });
        status
    }

    fn run_scenarios(&self) {
        self.settled();
        self.query("create table commits ()");
        for ((name, scenario), count) in SCENARIOS.into_iter().zip(1_u32..) {
            println!("scenario: {name}");
            self.query("insert into commits default values");
            scenario(self);
            self.settled();
            assert_eq!(self.query("select count(*) from commits"), count.to_string());
        }
    }
}

fn the_status_opens_with_an_overview(site: &Site<'_>) {
    let major = site.query("select current_setting($$server_version_num$$)::int / 10000");
    for command in ["status", "pg status"] {
        wait_long_until("the verdict is first", || site.run(command, "").starts_with("HEALTHY: "));
        let overview = &site.json(command)["overview"];
        assert_eq!(overview["version"], env!("CARGO_PKG_VERSION"));
        assert_eq!(overview["postgres_version"].to_string(), major);
        assert_eq!(overview["backup"], "none is configured");
        assert!(text(&overview["connection"]).contains(" port=5432 "), "{overview}");
        wait_long_until("the free space is measured", || {
            site.json(command)["overview"]["free_bytes_per_node"].as_u64() > Some(0)
        });
    }
}

fn operations_print_json_and_their_errors_have_codes(site: &Site<'_>) {
    for (command, code) in [
        ("pg reader remove reader9", "not_found"),
        ("pg switch --to nowhere", "not_found"),
        ("pg backtrack --ago 999999", "out_of_range"),
        ("repair", "refused"),
        ("logs ../a1", "not_found"),
    ] {
        let failure = site.json(command);
        assert_eq!(failure["code"], code, "{command}: {failure}");
    }
    assert_eq!(site.json("pg reader add")["name"], "reader1");
    assert_eq!(site.json("pg reader remove reader1")["name"], "reader1");
    let before = site.settled();
    assert_eq!(site.json("pg switch")["from"], before["writer"]["name"]);
    wait_long_until("the switchover is listed", || {
        let last = &site.json("status")["overview"]["operations"][0];
        last["kind"] == "switchover" && last["state"] == "succeeded"
    });
}

fn a_backtrack_can_be_undone(site: &Site<'_>) {
    site.run("backup snapshot", "before");
    site.query("create table later ()");
    let outcome = site.json("pg backtrack --snapshot before");
    let undo = outcome["undo_lsn"].as_u64().unwrap_or_else(|| panic!("{outcome}"));
    assert_eq!(site.query("select to_regclass($$later$$)"), "");
    site.run("pg backtrack", &format!("--to {undo}"));
    assert_eq!(site.query("select to_regclass($$later$$)"), "later");
}

fn the_log_of_a_crashed_writer_is_kept(site: &Site<'_>) {
    let writer = &site.settled()["writer"];
    let name = text(&writer["name"]);
    let log = || site.run("logs", &format!("{name} --lines 5000"));
    let before = log();
    assert!(before.contains("volume opened"), "{before}");
    site.signal("KILL", &name);
    wait_long_until("there is a new epoch", || {
        site.settled()["writer"]["epoch"] != writer["epoch"]
    });
    assert!(log().starts_with(&before), "{}", log());
    wait_long_until("the exit is logged", || site.run("logs", "supervisor").contains("SIGKILL"));
}

fn a_hung_standby_degrades_the_cluster(site: &Site<'_>) {
    let standby = text(&site.settled()["others"][0]["name"]);
    site.signal("STOP", &standby);
    for command in ["status", "pg status"] {
        wait_long_until("the cluster is degraded", || {
            let overview = &site.json(command)["overview"];
            overview["health"] == "degraded" && overview["advice"].is_string()
        });
    }
    site.signal("CONT", &standby);
}

fn a_hung_postmaster_causes_a_failover(site: &Site<'_>) {
    let active = text(&site.settled()["writer"]["name"]);
    site.on_all("pkill -STOP -f '[p]ostgres.*unix_socket_directories' || true");
    // The symptom is a connection that it leaves waiting.
    wait_long_until("a primary answers", || {
        (site.command)("pg psql", "-c 'select 1'").output().unwrap().status.success()
    });
    assert_ne!(site.settled()["writer"]["name"], active);
}

fn a_lost_disk_is_replaced(site: &Site<'_>) {
    let node = site.nodes().pop().unwrap();
    site.on_all(&format!("[ ! -d {DATA}/{node} ] || mv {DATA}/{node} {DATA}.lost"));
    wait_long_until("the node is replaced", || !site.nodes().contains(&node));
}

fn a_node_in_a_crash_loop_is_replaced(site: &Site<'_>) {
    let node = site.nodes().swap_remove(0);
    wait_long_until("the node is replaced", || {
        site.signal("KILL", &node);
        !site.nodes().contains(&node)
    });
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_scenarios_pass_on_one_machine() {
    let mut network = start_network("scenarios-one", Family::V4);
    let machines = &[network.add("db1")];
    let service = machines[0].start("up", &["quorate", "up", "--postgres", "--dir", DATA]);
    let command = &|command: &str, arguments: &str| {
        machines[0].shell(&format!("quorate {command} --dir {DATA} {arguments}"))
    };
    Site { machines, command }.run_scenarios();
    service.stop();
    a_damaged_state_file_is_named(&machines[0]);
}

fn a_damaged_state_file_is_named(machine: &Machine) {
    let needed = "cluster.toml database.toml postgres.password format.json clone.json \
                  restore.toml regions.toml founding.toml superseding.toml writer/wal-high-water";
    // The cluster starts without these, after a warning.
    let optional = "metadata.json usage.json moments.txt";
    for damage in ["", r"\377\0{"] {
        let start = |files: &str| {
            let script = format!(
                "cd {DATA}; for it in {files}; do mv $it $it.kept || :; printf '{damage}' >$it; done
                 code=0; quorate up --dir {DATA} --leashed </dev/null 2>&1 || code=$?
                 for it in {files}; do rm -f $it; mv $it.kept $it || :; done; echo $code"
            );
            let output = machine.run(&script);
            assert!(files.split(' ').all(|file| output.contains(&format!("/{file}"))), "{output}");
            output
        };
        needed.split(' ').for_each(|file| assert!(start(file).ends_with("\n1"), "{file}"));
        assert!(start(optional).ends_with("\n0"));
    }
    machine.run(&format!("sed -i s/2/3/ {DATA}/format.json"));
    let refusal = machine.run(&format!("! quorate up --dir {DATA} 2>&1"));
    assert!(refusal.contains("format.json: it has format 3"), "{refusal}");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_scenarios_pass_on_three_machines() {
    let deployment = Deployment::start("scenarios-three", Family::V4);
    let command = &|command: &str, arguments: &str| {
        deployment.shell(&format!("quorate {command} {arguments}"))
    };
    Site { machines: &deployment.machines, command }.run_scenarios();
}
