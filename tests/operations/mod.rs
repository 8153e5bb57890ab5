//! The deployment files in `operations/` and the procedures in `docs/operating/`. Every command,
//! metric, path and port in them must exist, and the procedures must work.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_core::geometry::Limits;
use serde_json::{Value, json};

use crate::repo::workspace_members;
use crate::support::cluster::Up;
use crate::support::http::get;
use crate::support::machines::{Login, output_of};
use crate::support::markdown::code_blocks;
use crate::support::shell::quorate_commands;
use crate::support::{PROGRAM, directory, read_file, repository, require, text};

mod certificates;
mod chart;
mod compose;
mod docker;
mod http;
mod image;
mod kubernetes;
mod rehearsal;
mod systemd;
mod unprivileged;

/// Reads a file in `operations/`.
fn read(path: &str) -> String {
    read_file(&format!("operations/{path}"))
}

/// Reads a page in `docs/operating/`.
fn page(name: &str) -> String {
    read_file(&format!("docs/operating/{name}.md"))
}

/// Returns the documents of a file in YAML.
fn yaml(path: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(&read(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Copies `operations/` to the working directory of a machine.
fn copy_operations(machine: &Login) {
    let mut copy = Command::new("cp");
    output_of(copy.arg("-r").arg(repository().join("operations")).arg(machine.path(".")));
}

/// The units of a deployment with one configuration file per process.
const UNITS: &[&str] =
    &["quorate-node@", "quorate-postgres", "quorate-status", "quorate-steward", "quorate-writer"];

/// Returns the arguments of each `quorate` command in the shell blocks of `markdown`.
fn commands(markdown: &str) -> Vec<Vec<String>> {
    code_blocks(markdown, "sh").iter().flat_map(|block| quorate_commands(block)).collect()
}

/// Each command runs against an empty directory. It may fail, but not with a usage error.
#[test]
fn the_program_accepts_every_command() {
    // Other pages have commands that never exit. `repo::documentation` checks their flags.
    let pages =
        ["alerts", "certificates", "separate-processes", "disaster-recovery", "replacing-nodes"];
    let mut all = pages.map(|name| commands(&page(name))).concat();
    assert!(all.len() > 15, "only {} commands were found", all.len());
    for unit in UNITS {
        let unit = read(&format!("systemd/{unit}.service"));
        let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart="));
        let words = start.unwrap().strip_prefix("/usr/local/bin/quorate ").unwrap();
        all.push(words.split(' ').map(ToString::to_string).collect());
    }
    let nowhere = directory("operations-nowhere");
    for command in all {
        let away = |word: &String| {
            let word = word.replace("/etc/quorate", text(&nowhere));
            word.replace("/var/lib/quorate", text(&nowhere))
        };
        let output = Command::new(PROGRAM)
            .args(command.iter().map(away))
            .current_dir(&nowhere)
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(matches!(output.status.code(), Some(0 | 1)), "{command:?}: {printed}");
    }
}

/// An alert on a missing series never fires.
#[test]
fn every_series_in_alerts_and_dashboards_is_served() {
    let up = Up::start(&directory("operations-series"));
    let mut metrics = String::new();
    // The histogram is absent from a poll in which the writer has not responded.
    crate::support::wait_until("the writer is reported", || {
        metrics = get(&up.page(), "/metrics").1;
        metrics.contains("quorate_writer_up 1")
    });
    up.down();
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let served: BTreeSet<String> = types
        .flat_map(|(name, kind)| {
            let endings: &[&str] = match kind {
                "counter" => &["_total"],
                "histogram" => &["_bucket", "_count", "_sum"],
                _ => &[""],
            };
            endings.iter().map(move |ending| format!("{name}{ending}"))
        })
        .collect();
    let mut expressions = Vec::new();
    for alert in alerts() {
        expressions.push(alert["expr"].as_str().unwrap().to_string());
    }
    let dashboard: Value = serde_json::from_str(&read("grafana/quorate.json")).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        let targets = panel["targets"].as_array().unwrap().iter();
        expressions.extend(targets.map(|target| target["expr"].as_str().unwrap().to_string()));
    }
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut watched = 0;
    for expression in &expressions {
        let words = expression.split(|letter| !is_part(letter));
        for name in words.filter(|word| word.starts_with("quorate_")) {
            watched += 1;
            assert!(served.contains(name), "nobody serves {name}, of: {expression}");
        }
    }
    assert!(watched >= expressions.len(), "an expression watches nothing: {expressions:?}");
}

/// Every machine reports the whole cluster, and one Prometheus may hold several clusters.
#[test]
#[ignore = "system: needs promtool"]
fn every_panel_shows_one_volume_once() {
    let dashboard: Value = serde_json::from_str(&read("grafana/quorate.json")).unwrap();
    let (mut series, mut checks) = (Vec::new(), Vec::new());
    for (instance, volume, up) in [("one", "f00d", 0), ("two", "f00d", 0), ("other", "beef", 1)] {
        let mut add = |name: &str, label: &str, value: u8| {
            let name = format!("quorate_{name}{{instance=\"{instance}\",{label}}}");
            series.push(json!({ "series": name, "values": value.to_string() }));
        };
        add("volume_info", &format!("volume=\"{volume}\""), 1);
        add("postgres_primary_up", "", up);
        for (node, up) in [("a1", 1), ("a2", 1), ("b1", 1), ("b2", 1), ("c1", up), ("c2", up)] {
            add("node_up", &format!("node=\"{node}\""), up);
        }
    }
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            assert!(query.contains("{volume=\"$volume\"}"), "{query}");
            let query = query.replace("$volume", "f00d").replace("$__rate_interval", "1m");
            let (query, value) = match panel["title"].as_str().unwrap() {
                "Nodes up" => (query, 4),
                "PostgreSQL primary" => (query, 0),
                "Nodes" => (format!("count({query})"), 6),
                _ => (format!("count({query}) > 1 or vector(0)"), 0),
            };
            checks.push(
                json!({ "expr": query, "exp_samples": [{ "labels": "{}", "value": value }] }),
            );
        }
    }
    let test = json!({ "interval": "1m", "input_series": series, "promql_expr_test": checks });
    let path = directory("operations-dashboard").join("test.yaml");
    fs::write(&path, json!({ "tests": [test] }).to_string()).unwrap();
    let output = Command::new(require::program("promtool"))
        .args(["test", "rules"])
        .arg(path)
        .output()
        .unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

fn alerts() -> Vec<Value> {
    let rules = yaml("prometheus/alerts.yaml").remove(0);
    rules["groups"][0]["rules"].as_array().unwrap().clone()
}

#[test]
fn every_alert_is_documented() {
    let page = page("alerts");
    let sections = page.lines().filter_map(|line| line.strip_prefix("### "));
    let sections: BTreeSet<&str> = sections.filter(|name| name.starts_with("Quorate")).collect();
    let alerts = alerts();
    let names: BTreeSet<&str> =
        alerts.iter().map(|alert| alert["alert"].as_str().unwrap()).collect();
    assert_eq!(sections, names);
    // The thresholds of the capacity alerts follow the protocol's limits.
    let text = read("prometheus/alerts.yaml");
    let Limits { history_ranges_max, log_records_max, .. } = Limits::DEFAULT;
    assert!(text.contains(&format!("0.5 * {history_ranges_max}\n")));
    assert!(text.contains(&format!("0.8 * {log_records_max}\n")));
}

#[test]
#[ignore = "system: needs promtool"]
fn alerts_pass_their_promtool_tests() {
    let folder = directory("operations-alerts");
    for file in ["alerts.yaml", "alerts_test.yaml"] {
        fs::write(folder.join(file), read(&format!("prometheus/{file}"))).unwrap();
    }
    for command in [["check", "rules", "alerts.yaml"], ["test", "rules", "alerts_test.yaml"]] {
        let output = Command::new(require::program("promtool"))
            .args(command)
            .current_dir(&folder)
            .output()
            .unwrap();
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
    }
}

/// systemd ignores an invalid line and starts the unit anyway.
#[test]
#[ignore = "system: needs systemd-analyze"]
fn systemd_accepts_the_units() {
    require::program("systemd-analyze");
    let directory = directory("operations-units");
    for unit in UNITS.iter().chain(&["quorate"]) {
        // A unit's own drop-in overrides the shared one, which does not apply to `quorate`.
        let drop_in = match *unit {
            "quorate" => "[Service]\n".to_owned(),
            "quorate-postgres" => read("systemd/quorate-postgres.service.d/hardening.conf"),
            _ => read("systemd/quorate-.service.d/hardening.conf"),
        };
        // systemd-analyze checks that the executable exists.
        let own =
            read(&format!("systemd/{unit}.service")).replace("/usr/local/bin/quorate", PROGRAM);
        let path = directory.join(format!("{unit}.service"));
        fs::write(&path, own.replacen("[Service]\n", &drop_in, 1)).unwrap();
        let output = Command::new("systemd-analyze").arg("verify").arg(&path).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        let is_ours = |line: &&str| line.contains("quorate");
        let printed: Vec<&str> = printed.lines().filter(is_ours).collect();
        assert!(printed.is_empty() && output.status.success(), "{unit}: {printed:?}");
    }
}

/// It must also use the pinned Rust version.
#[test]
fn the_container_build_copies_the_whole_workspace() {
    let root = repository();
    let file = read("Containerfile");
    let version = read_file("rust-toolchain.toml");
    let version = version.lines().find_map(|line| line.strip_prefix("channel = \""));
    let version = version.unwrap().trim_end_matches('"');
    assert!(file.contains(&format!("BUILD_IMAGE=rust:{version}-")), "Rust {version}");
    let copied = file.lines().filter_map(|line| line.strip_prefix("COPY ")?.rsplit_once(' '));
    let copied = copied.filter(|(from, _)| !from.starts_with("--from"));
    let copied: Vec<&str> = copied.flat_map(|(from, _)| from.split(' ')).collect();
    assert!(copied.iter().all(|path| root.join(path).exists()), "{copied:?}");
    for member in workspace_members() {
        let is_copied = copied.iter().any(|path| Path::new(&member).starts_with(path));
        assert!(is_copied, "{member} is not in {copied:?}");
    }
}
