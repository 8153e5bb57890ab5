//! The supervisor that runs an operation is killed in each of its phases. The operation must end
//! complete or rolled back, and say which.

use std::process::Output;

use serde_json::Value;

use super::deployment::{BUNDLE, configure};
use crate::support::machines::{Family, Machine, Service, start_network};
use crate::support::{require, wait_long_until};

const CRASH_FILE: &str = "/var/lib/crash";

/// A supervisor is not restarted while this file exists.
const HOLD_FILE: &str = "/var/lib/hold";

/// The shell functions of the cases. `$n` is unique to each attempt.
const FUNCTIONS: &str = r#"
sql() { quorate pg psql -qAtXc "$1"; }
field() { quorate $1 --json | python3 -c "import json, sys; print(json.load(sys.stdin)$2)"; }
primary() { field status '["writer"]["name"]'; }
replicas() { field 'pg reader list' '["servers"].__len__()'; }
verifier() { sql "select rolpassword from pg_authid where rolname = 'postgres'"; }
phase() { field 'pg import status' '["phase"]'; }
source() { su postgres -c "cd /var/lib/source && $(dirname $(command -v pg_ctl))/$*"; }
start_source() { source pg_ctl start -D data -l log -o "'-p 6000 -k /var/lib/source'"; }
checkpoint() { source pg_controldata data | sed -n 's/^Latest checkpoint location: *//p'; }
import() { quorate pg import start 'host=127.0.0.1 port=6000 user=postgres'; }
region() { field 'region status' "$1"; }
"#;

/// The points before the first phase, in the only other one, and before the result.
const POINTS: &[&str] = &["checking", "applying", "done"];

#[derive(Clone, Copy)]
struct Case {
    kind: &'static str,
    setup: &'static str,
    command: &'static str,
    /// Succeeds if the operation has taken effect.
    effect: &'static str,
    points: &'static [&'static str],
    /// Whether the crash itself may cause the effect, or undo it.
    is_volatile: bool,
}

const fn case(
    kind: &'static str,
    setup: &'static str,
    command: &'static str,
    effect: &'static str,
) -> Case {
    Case { kind, setup, command, effect, points: POINTS, is_volatile: false }
}

const BACKTRACK: Case = Case {
    points: &["checking", "fencing", "before-applying", "applying", "truncated", "applied", "done"],
    ..case(
        "backtrack",
        "sleep 0.5; sql 'select now()' >before; sleep 0.5; sql \"create table t$n ()\"",
        "quorate pg backtrack --to \"$(cat before)\"",
        "[ -z \"$(sql \"select to_regclass('t$n')\")\" ]",
    )
};

const REWIND: Case = Case {
    points: &["fencing", "applying", "before-rewinding", "rewinding", "applied", "done"],
    setup: "quorate backup snapshot s$n; sql \"create table t$n ()\"",
    command: "quorate pg backtrack --snapshot s$n",
    ..BACKTRACK
};

const REPAIR: Case = Case {
    points: &["checking", "applying", "copying", "done"],
    ..case(
        "repair",
        "field status '[\"nodes\"][5][\"name\"]' >before",
        "quorate repair $(cat before)",
        "! quorate members | grep -w $(cat before)",
    )
};

const CASES: [Case; 11] = [
    BACKTRACK,
    REWIND,
    REPAIR,
    Case {
        is_volatile: true,
        ..case(
            "switchover",
            "primary >before",
            "quorate pg switch",
            "primary | cmp -s before - && exit 1; :",
        )
    },
    case("create_snapshot", "", "quorate backup snapshot s$n", "quorate backup list | grep -w s$n"),
    case(
        "add_replica",
        "replicas >before",
        "quorate pg reader add",
        "[ $(replicas) -gt $(cat before) ]",
    ),
    case(
        "remove_replica",
        "[ $(replicas) -gt 0 ] || quorate pg reader add
         field 'pg reader list' '[\"servers\"][0][\"name\"]' >before",
        "quorate pg reader remove $(cat before)",
        "! quorate pg reader list | grep -w $(cat before)",
    ),
    case(
        "resize",
        "quorate pg resize auto",
        "quorate pg resize 1cpu/1GB",
        "quorate pg status | grep -q 1cpu,1GB",
    ),
    case(
        "reset_setting",
        "",
        "quorate pg reset work_mem --to ${n}MB",
        "quorate pg switch; [ $(sql 'show work_mem') = ${n}MB ]",
    ),
    case(
        "apply_password",
        "verifier >before",
        "quorate pg password",
        "[ $(verifier) != $(cat before) ]",
    ),
    Case {
        is_volatile: true,
        ..case(
            "pause_repairs",
            "quorate repair --resume",
            "quorate repair --pause",
            "paused=$(field status '[\"repairs_paused\"]'); quorate repair --resume
             [ $paused = True ]",
        )
    },
];

struct Site<'a> {
    machines: &'a [Machine],
    operator: &'a Machine,
    /// The start of each script.
    prelude: String,
    attempts: u32,
    _services: Vec<Service>,
}

impl<'a> Site<'a> {
    /// Starts the supervisor `command` on the `machines`, and restarts it whenever it exits.
    fn start(machines: &'a [Machine], operator: &'a Machine, command: &str, prelude: &str) -> Self {
        let script = format!(
            "while :; do [ -e {HOLD_FILE} ] || QUORATE_TEST_CRASH_FILE={CRASH_FILE} {command}; \
             sleep 0.2; done"
        );
        let start = |machine: &Machine| machine.start("supervisor", &["sh", "-c", &script]);
        let prelude = format!("{prelude}\n{FUNCTIONS}");
        let _services = machines.iter().map(start).collect();
        Self { machines, operator, prelude, attempts: 10, _services }
    }

    fn output(&self, script: &str) -> Output {
        let script = format!("{}\nn={}\n{script}", self.prelude, self.attempts);
        self.operator.shell(&script).output().unwrap()
    }

    fn run(&self, script: &str) {
        let output = self.output(script);
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn on_all(&self, script: &str) -> String {
        self.machines.iter().map(|machine| machine.run(script)).collect()
    }

    fn overview(&self) -> Value {
        let status = serde_json::from_slice::<Value>(&self.output("quorate status --json").stdout);
        status.map(|status| status["overview"].clone()).unwrap_or_default()
    }

    /// Waits for a standby, or for a cluster that is meant to be stopped.
    fn settle(&self) {
        wait_long_until("the cluster is healthy", || {
            let overview = self.overview();
            overview["health"] == "healthy" || overview["reason"] == "PostgreSQL is stopped"
        });
    }

    fn interrupt(&mut self, case: Case) {
        for point in case.points {
            println!("{} at {point}", case.kind);
            self.attempts += 1;
            self.settle();
            self.run(case.setup);
            self.settle();
            self.on_all(&format!("echo {point} >{CRASH_FILE}"));
            // In every other attempt, another machine must do without the killed one.
            if self.machines.len() > 1 && self.attempts.is_multiple_of(2) {
                self.on_all(&format!("touch {HOLD_FILE}"));
            }
            let client = self.output(case.command);
            let killed = self.on_all(&format!("rm {CRASH_FILE} || echo killed; rm -f {HOLD_FILE}"));
            assert_eq!(killed, "killed", "{client:?}");
            let mut operation = Value::Null;
            wait_long_until("the operation has ended", || {
                operation = self.overview()["operations"][0].clone();
                operation["kind"] == case.kind && operation["state"] != "running"
            });
            self.settle();
            let is_complete = operation["state"] == "succeeded";
            assert!(is_complete || operation["code"] == "rolled_back", "{operation} {client:?}");
            let effect = self.output(case.effect);
            if is_complete || !case.is_volatile {
                assert_eq!(effect.status.success(), is_complete, "{operation} {effect:?}");
            }
            match *point {
                "checking" | "fencing" => assert!(!is_complete),
                "applied" | "copying" | "done" | "truncated" => {
                    assert!(is_complete || case.is_volatile)
                }
                _ => {}
            }
            // The client of a local cluster has lost its only supervisor.
            if self.machines.len() > 1 {
                assert_eq!(client.status.success(), is_complete, "{client:?}");
            }
        }
    }
}

fn on_one_machine(name: &str, test: impl FnOnce(&mut Site<'_>)) {
    let mut network = start_network(name, Family::V4);
    let machines = &[network.add("db1")];
    test(&mut Site::start(machines, &machines[0], "quorate up --postgres", ""));
}

fn on_three_machines(name: &str, test: impl FnOnce(&mut Site<'_>)) {
    on_three_prepared_machines(name, "", test);
}

/// The same, where each machine first runs `script`.
fn on_three_prepared_machines(name: &str, script: &str, test: impl FnOnce(&mut Site<'_>)) {
    let mut network = start_network(name, Family::V4);
    let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
    machines.iter().for_each(|machine| drop(machine.run(script)));
    let operator = network.add("operator");
    configure(&operator, "cluster", &machines, "");
    machines.iter().for_each(|machine| operator.copy("cluster/server", machine, "/etc/quorate"));
    let prelude = format!("export QUORATE_CONFIG={BUNDLE}/quorate.toml");
    let mut site = Site::start(&machines, &operator, "quorate serve", &prelude);
    wait_long_until("the cluster is founded", || site.overview()["health"] == "down");
    site.run("quorate pg init");
    test(&mut site);
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn the_next_controller_ends_a_backtrack() {
    on_three_machines("interrupted", |site| {
        site.interrupt(Case { points: &["applying", "truncated"], ..BACKTRACK })
    });
}

const OWN_DISK: &str = "cd /var/lib; truncate -s 6G disk; mkfs.ext4 -q -E lazy_journal_init disk
                        mkdir -p quorate; mount -o loop,noinit_itable disk quorate";

/// A machine's data disk, which hangs until this is dropped.
struct HungDisk<'a>(&'a Machine);

impl<'a> HungDisk<'a> {
    fn freeze(machine: &'a Machine) -> Self {
        // Any other directory would freeze the host's disk.
        machine.run("findmnt -no SOURCE -M /var/lib/quorate | grep ^/dev/loop");
        machine.run("fsfreeze -f /var/lib/quorate");
        Self(machine)
    }
}

impl Drop for HungDisk<'_> {
    fn drop(&mut self) {
        let _ = self.0.shell("fsfreeze -u /var/lib/quorate").status();
    }
}

/// The supervisor is the active writer during a backtrack, and a hung disk stops no heartbeat.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq, e2fsprogs and Python"]
fn a_backtrack_on_a_hung_disk_leaves_the_volume_to_the_standby() {
    on_three_prepared_machines("interrupted-hung", OWN_DISK, |site| {
        site.settle();
        site.run(BACKTRACK.setup);
        site.settle();
        site.on_all(&format!("echo wait before-applying >{CRASH_FILE}"));
        site.run(&format!("({} || touch failed) >output 2>&1 &", BACKTRACK.command));
        let waiting = || site.machines.iter().find(|machine| !machine.path(CRASH_FILE).exists());
        wait_long_until("the backtrack has opened the volume", || waiting().is_some());
        let machine = waiting().unwrap();
        site.on_all(&format!("rm -f {CRASH_FILE}"));

        let disk = HungDisk::freeze(machine);
        let insert = "timeout 5 quorate pg psql -c \"insert into t$n default values\"";
        wait_long_until("another machine commits", || site.output(insert).status.success());
        drop(disk);
        machine.write(CRASH_FILE, "");

        wait_long_until("the command has failed", || site.output("[ -e failed ]").status.success());
        site.settle();
        site.run("[ $(sql \"select count(*) from t$n\") -gt 0 ]");
        // Another machine may have ended the operation before the disk recovered.
        let operation = &site.overview()["operations"][0];
        let code = operation["code"].as_str();
        assert!(matches!(code, Some("interrupted" | "rolled_back")), "{operation}");
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq, e2fsprogs and Python"]
fn a_backtrack_whose_command_has_ended_does_not_run_when_the_disk_recovers() {
    on_three_prepared_machines("interrupted-queued", OWN_DISK, |site| {
        let interrupt = format!("! timeout -s INT 1 {}", BACKTRACK.command);
        // The snapshot hangs while it is recorded, so this backtrack waits without a record.
        let queue = format!("quorate backup snapshot first >output 2>&1 & sleep 1; {interrupt}");
        for (script, awaits_failover) in [(interrupt, false), (queue, true)] {
            site.attempts += 1;
            site.settle();
            site.run(BACKTRACK.setup);
            site.settle();
            let primary = site.output("primary").stdout;
            let is_primary = |machine: &&Machine| primary.trim_ascii() == machine.name.as_bytes();
            let disk = HungDisk::freeze(site.machines.iter().find(is_primary).unwrap());
            site.run(&script);
            wait_long_until("another machine has the primary", || {
                let now = || site.output("primary").stdout;
                !awaits_failover || ![&primary, &Vec::new()].contains(&&now())
            });
            let insert = "timeout 5 quorate pg psql -c \"insert into t$n default values\"";
            wait_long_until("a commit succeeds", || site.output(insert).status.success());
            drop(disk);

            site.run("sleep 15");
            site.settle();
            site.run("[ $(sql \"select count(*) from t$n\") -gt 0 ]");
        }
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq, nftables and Python"]
fn a_rewind_that_is_fenced_reports_its_side_effects() {
    on_three_machines("interrupted-fenced", |site| {
        site.settle();
        site.run(REWIND.setup);
        site.on_all(&format!("echo wait rewinding >{CRASH_FILE}"));
        site.run(&format!("({} || touch failed) >output 2>&1 &", REWIND.command));
        let waiting = || site.machines.iter().find(|machine| !machine.path(CRASH_FILE).exists());
        wait_long_until("the backtrack is about to rewind", || waiting().is_some());
        let machine = waiting().unwrap();
        site.on_all(&format!("rm -f {CRASH_FILE}"));
        // A standby takes the volume. The supervisors stay connected, so the operation stays here.
        machine.run(
            "nft 'add table inet t; add chain inet t c { type filter hook output priority 0; };
             add rule inet t c tcp dport 7001-7008 drop'",
        );
        let insert = "timeout 5 quorate pg psql -c \"insert into t$n default values\"";
        wait_long_until("another machine commits", || site.output(insert).status.success());
        machine.run(&format!("nft flush ruleset; : >{CRASH_FILE}"));
        wait_long_until("the command has failed", || site.output("[ -e failed ]").status.success());
        site.run("cat output; grep -q 'slots are dropped' output");
        site.run("[ $(sql \"select count(*) from t$n\") -gt 0 ]");
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_cancelled_backtrack_without_a_standby_asks_for_a_restart() {
    let mut network = start_network("interrupted-alone", Family::V4);
    let machines = &[network.add("db1")];
    let site = Site::start(machines, &machines[0], "quorate up --postgres --no-standby", "");
    wait_long_until("PostgreSQL runs", || site.output("sql 'select 1'").status.success());
    site.run(BACKTRACK.setup);
    site.on_all(&format!("echo wait fencing >{CRASH_FILE}"));
    site.run(&format!("({} || touch failed) >output 2>&1 &", BACKTRACK.command));
    wait_long_until("the backtrack is about to fence", || !machines[0].path(CRASH_FILE).exists());
    site.run(&format!("pkill -INT -f '^quorate pg backtrack'; sleep 1; : >{CRASH_FILE}"));
    wait_long_until("the command has failed", || site.output("[ -e failed ]").status.success());
    site.run("cat output; grep -q 'start PostgreSQL again' output");
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_backtrack_reports_what_it_has_changed() {
    on_one_machine("interrupted-reports", |site| {
        let (command, effect) = (BACKTRACK.command, BACKTRACK.effect);
        let run = |site: &mut Site<'_>, point: &str, start: &str, interrupt: &str| {
            site.attempts += 1;
            site.settle();
            site.run(BACKTRACK.setup);
            site.run(&format!(
                "echo wait {point} >{CRASH_FILE}; {start} & command=$!
                 while [ -e {CRASH_FILE} ]; do sleep 0.1; done
                 {interrupt}; wait $command || :; : >{CRASH_FILE}"
            ));
            site.settle();
            site.on_all("cat output")
        };
        // The command does not confirm after the fence.
        let suspend =
            format!("kill -STOP $command; : >{CRASH_FILE}; sleep 13; kill -CONT $command");
        let printed = run(site, "applying", &format!("{command} 2>output"), &suspend);
        assert!(printed.contains("empties unlogged tables"), "{printed}");
        assert!(!site.output(effect).status.success());

        // Only the supervisor runs a backtrack, and a suspended one finds no request later.
        let suspended = format!("pkill -STOP -f '^quorate up'; ! {command} 2>output");
        site.run(&format!("{suspended}; pkill -CONT -f '^quorate up'"));
        site.settle();
        let printed = site.on_all("cat output");
        assert!(printed.contains("does not respond. Nothing has changed"), "{printed}");
        assert!(!site.output(effect).status.success());

        // The command is interrupted after the backtrack has taken effect.
        let printed = run(site, "applied", &format!("{command} 2>output"), "kill -TERM $command");
        assert!(printed.contains("otherwise continues in the cluster"), "{printed}");
        site.run(effect);

        site.run(&format!("{}; {command} >/dev/full; {effect}", BACKTRACK.setup));

        // A blocked stderr does not keep SIGTERM from ending the command.
        let fill = "mkfifo pipe; exec 3<>pipe; head -c 65536 /dev/zero >&3";
        site.run(&format!(
            "{fill}; timeout -k 20 2 {command} 2>&3 || status=$?; [ $status = 124 ]"
        ));
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_frozen_supervisor_does_not_finish_a_stop_that_was_rolled_back() {
    on_three_machines("interrupted-frozen", |site| {
        site.settle();
        site.on_all(&format!("echo wait applying >{CRASH_FILE}"));
        site.run("quorate pg stop >output 2>&1 &");
        let waiting = || site.machines.iter().find(|machine| !machine.path(CRASH_FILE).exists());
        wait_long_until("the stop is recorded", || waiting().is_some());
        let machine = waiting().unwrap();
        let signal = |name| machine.run(&format!("kill -{name} $(pgrep -xf 'quorate serve')"));
        signal("STOP");
        let stop = || site.overview()["operations"][0].clone();
        wait_long_until("it is rolled back", || stop()["code"] == "rolled_back");
        machine.write(CRASH_FILE, "");
        signal("CONT");

        let has_ended = "grep -q 'finished.*kind=stop' /var/lib/quorate/messages.txt || echo no";
        wait_long_until("its first supervisor has ended it", || machine.run(has_ended).is_empty());
        site.settle();
        site.run("sql 'select 1'");
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_snapshot_that_is_taken_over_does_not_report_an_earlier_one_of_its_name() {
    let snapshot = "quorate backup snapshot s$n";
    on_one_machine("interrupted-snapshot", |site| {
        let repeated = case("create_snapshot", snapshot, snapshot, "false");
        site.interrupt(Case { points: &["applying"], ..repeated })
    });
}

/// The replica is on record, although its machine is lost.
#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_takeover_that_cannot_finish_reports_an_unknown_outcome() {
    on_three_machines("interrupted-unknown", |site| {
        site.settle();
        site.on_all(&format!("echo done >{CRASH_FILE}; touch {HOLD_FILE}"));
        let answer = site.output("quorate pg reader add --machine db1 --json");
        let answer: Value = serde_json::from_slice(&answer.stdout).unwrap();
        assert_eq!(answer["code"], "interrupted", "{answer}");
    });
}

/// The new nodes have the names of the lost ones.
#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn a_finished_rebuild_is_not_reported_as_rolled_back() {
    on_one_machine("interrupted-rebuild", |site| {
        site.settle();
        site.run(&format!(
            "touch {HOLD_FILE}; quorate down; rm -r quorate-data/a1 quorate-data/a2 quorate-data/c2
             echo done >{CRASH_FILE}; rm {HOLD_FILE}"
        ));
        wait_long_until("the cluster runs", || {
            site.output("quorate status --json | grep -q overview").status.success()
        });
        site.run(&format!("! quorate repair --lost a1 a2 c2 && [ ! -e {CRASH_FILE} ]"));
        let last = || site.overview()["operations"][0].clone();
        wait_long_until("it has ended", || {
            last()["state"].as_str().is_some_and(|it| it != "running")
        });
        assert_eq!(last()["state"], "succeeded");
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn each_phase_ends_on_three_machines() {
    let is_stopped = "quorate status | grep -q 'PostgreSQL is stopped'";
    let stop = case("stop", "quorate pg start", "quorate pg stop", is_stopped);
    let start = case("start", "quorate pg stop", "quorate pg start", "quorate pg status");
    on_three_machines("interrupted-three", |site| {
        CASES.into_iter().chain([stop, start]).for_each(|case| site.interrupt(case))
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn each_phase_ends_on_one_machine() {
    on_one_machine("interrupted-one", |site| {
        CASES.into_iter().for_each(|case| site.interrupt(case))
    });
}

#[test]
#[ignore = "long: needs PostgreSQL 15 and 18, FUSE, root, dnsmasq and Python"]
fn each_phase_of_an_import_and_an_upgrade_ends() {
    on_one_machine("interrupted-import", |site| {
        site.prelude += &format!("newer={}", require::newer_postgres());
        site.run(
            "install -d -o postgres /var/lib/source; source initdb -A trust data
             start_source",
        );
        let no_import = "[ $(phase) = idle ] || quorate pg import cancel";
        let start = "[ $(phase) != idle ] || import";
        let stop_source = "if [ $(phase) = idle ]; then
                import
                quorate pg import finish --last-checkpoint 0/1 >prompt 2>&1 & fencing=$!
                until grep -q 'Stop the source now' prompt; do sleep 0.1; done
                source pg_ctl stop -D data
                kill $fencing; wait $fencing || :
            fi";
        let version = "[ $(sql 'show server_version_num') -ge 180000 ]";
        for case in [
            case("start_import", no_import, "import", "[ $(phase) = following ]"),
            case("cancel_import", start, "quorate pg import cancel", "[ $(phase) = idle ]"),
            case(
                "finish_import",
                stop_source,
                "quorate pg import finish --last-checkpoint $(checkpoint)",
                "[ $(phase) = finished ]",
            ),
            case("upgrade", "", "quorate pg upgrade --bin $newer", version),
        ] {
            site.interrupt(case);
        }
    });
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root, dnsmasq and Python"]
fn each_phase_of_a_change_of_regions_ends() {
    on_one_machine("interrupted-regions", |site| {
        let west = ["quorate", "up", "--postgres=6000", "--secondary", "--dir", "west"];
        site.settle();
        let _west = site.operator.start("west", &west);
        wait_long_until("the region is added", || {
            site.output("quorate region add west west").status.success()
        });
        let role = "[ $(region '[\"role\"]') = primary ]";
        for case in [
            case(
                "set_region",
                "",
                "quorate region set west --max-loss ${n}s",
                "[ $(region '[\"regions\"][0][\"max_loss_seconds\"]') = $n ]",
            ),
            case(
                "region_switchover",
                "",
                "quorate region switchover west",
                "[ $(region '[\"primary\"]') = west ]",
            ),
            case("region_failover", "", "quorate region failover", role),
            case(
                "remove_region",
                "quorate region status | grep -qw west || quorate region add west west",
                "quorate region remove west",
                "! quorate region status | grep -w west",
            ),
        ] {
            site.interrupt(case);
        }
    });
}
