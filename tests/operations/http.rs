//! The console, health check and metrics that `quorate up` serves.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::print_stderr)]

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::Command;
use std::sync::Arc;

use quorate_postgres::restore_points::now;
use quorate_spec::locate::ClusterDir;
use quorate_status::http::{
    MachineProbes, MachineSummary, MachineView, StatusToken, TOKEN_FILE, serve_supervised,
};
use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::http::get;
use crate::support::postgres::{Psql, kill_primary, query, restore_point};
use crate::support::{directory, free_port, idle, require, signal, succeed, text, wait_until};

/// Monitoring must see that writes have stopped, and must not see stale values.
#[test]
fn metrics_and_health_report_the_current_state() {
    let up = Up::start(&directory("metrics"));
    let page = up.page();
    succeed(&["write", "1", "words", "--dir", text(&up.directory)]);
    wait_until("a sample after the write is served", || {
        get(&page, "/metrics").1.contains("quorate_writer_commits_total 1\n")
    });
    let (status, metrics) = get(&page, "/metrics");
    assert_eq!(status, 200);
    assert!(metrics.ends_with("# EOF\n"), "{metrics}");
    let series = |text: &str| -> BTreeSet<String> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.filter_map(|line| Some(line.rsplit_once(' ')?.0.to_string())).collect()
    };
    assert!(series(&metrics).len() >= 60, "{metrics}");
    assert!(metrics.contains("quorate_writer_commits_total 1\n"), "{metrics}");
    assert!(metrics.contains("quorate_writer_commit_seconds_count 1\n"), "{metrics}");
    assert!(metrics.contains("quorate_node_up{node=\"b1\",zone=\"b\"} 1\n"), "{metrics}");
    assert!(metrics.contains(&format!("_info{{volume=\"{}\"}} 1\n", up.file().volume)));
    let expiry = "quorate_certificate_expiry_time_seconds{file=\"node.pem\"} ";
    let expiry: i64 = metrics.lines().find_map(|it| it.strip_prefix(expiry)?.parse().ok()).unwrap();
    assert_eq!((expiry - now() / 1000 + 3600) / 86400, 3650);
    assert_eq!(get(&page, "/health"), (200, "The volume takes writes.\n".into()));
    assert_eq!(get(&page, "/elsewhere").0, 404);

    // Incomplete requests must not delay a health check.
    let address = page.trim_start_matches("http://").trim_end_matches('/');
    idle::assert_served_first(address.parse().unwrap(), b"GET /", || {
        assert_eq!(get(&page, "/health").0, 200);
    });

    for node in [1, 3, 4] {
        signal("-KILL", up.file().nodes[node].pid);
    }
    wait_until("it is known that writes wait", || {
        get(&page, "/health")
            == (503, "Writes blocked: fewer than four nodes are reachable.\n".into())
    });

    signal("-KILL", up.file().nodes[2].pid);
    signal("-KILL", up.file().writer.pid);
    wait_until("the outage is reported", || get(&page, "/health").0 == 503);
    wait_until("the node is reported as down", || {
        let metrics = get(&page, "/metrics").1;
        let is_down = metrics.contains("quorate_node_up{node=\"b1\",zone=\"b\"} 0\n");
        is_down && !metrics.contains("quorate_node_scl{node=\"b1\"")
    });
    assert!(get(&page, "/metrics").1.contains("quorate_writer_up 0\n"));
    up.down();
}

fn console(page: &str) -> Value {
    serde_json::from_str(&get(page, "/console.json").1).unwrap()
}

fn wait_event(page: &str, component: &str, change: &str) {
    wait_until(&format!("the event `{component} {change}` is logged"), || {
        let is_it = |it: &Value| it["component"] == component && it["change"] == change;
        console(page)["events"].as_array().unwrap().iter().any(is_it)
    });
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn the_console_reports_load_and_events_without_query_text() {
    require::postgres();
    let up = Up::start_as(&directory("console-events"), &["--postgres"]);
    let (home, page) = (up.directory.clone(), up.page());
    let has_point = |is_it: &dyn Fn(&Value) -> bool| {
        console(&page)["history"].as_array().unwrap().iter().any(is_it)
    };
    query(&home, "create table private_name(id int)");
    let mut sessions = [Psql::connect(&home), Psql::connect(&home)];
    wait_until("the load shows", || {
        for index in 0..40 {
            sessions[index % 2].query("insert into private_name values (1) returning id").unwrap();
        }
        // The probes alone cause about two transactions per second.
        has_point(&|it| {
            it["connections"] == 2
                && it["transactions"].as_f64() > Some(5.0)
                && it["commit_mean_ms"].as_f64() > Some(0.0)
        })
    });
    assert!(!console(&page).to_string().contains("private_name"));
    drop(sessions);

    succeed(&["pg", "reader", "add", "--dir", text(&home)]);
    wait_event(&page, "replica", "added");
    kill_primary(&up);
    wait_event(&page, "writer", "failover");
    let lsn = restore_point(&home, "insert into private_name values (2)");
    assert!(!console(&page).to_string().contains("backtracked"));
    succeed(&["pg", "backtrack", "--to", &lsn, "--dir", text(&home)]);
    wait_event(&page, "volume", "backtracked");
    up.down();
}

/// Returns the DOM of `page` after its script has run.
fn render(page: &str) -> String {
    let options = "--headless --disable-gpu --disable-quic --no-first-run --disable-sync \
                   --disable-background-networking --disable-component-update \
                   --virtual-time-budget=1000 --dump-dom";
    let name =
        format!("console-browser-{}", page.rsplit(':').next().unwrap().trim_end_matches('/'));
    let profile = format!("--user-data-dir={}", directory(&name).display());
    let is_root = std::fs::metadata("/proc/self").is_ok_and(|it| it.uid() == 0);
    let output = ["chromium", "chromium-browser", "google-chrome"].into_iter().find_map(|name| {
        let mut command = Command::new(name);
        command.args(options.split(' ')).args(is_root.then_some("--no-sandbox"));
        command.arg(
            "--host-resolver-rules=MAP db1.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        );
        command.args([&profile, page]).output().ok()
    });
    let output = output.unwrap_or_else(|| panic!("this test needs Chromium"));
    String::from_utf8(output.stdout).unwrap()
}

/// No other test runs the page's JavaScript.
#[test]
#[ignore = "system: needs Chromium"]
fn a_browser_renders_the_console_with_names_as_text() {
    let hostile = |what: &str| format!("\"'><img src=x onerror=alert(1)>{what}");
    // The page reads a copy of the cluster's files, in which everything has such a name.
    let copy = directory("console-copy");
    let machine = MachineView {
        name: hostile("own"),
        problem: Some(hostile("problem")),
        machines: vec![MachineSummary {
            name: hostile("machine"),
            host: hostile("host"),
            zone: hostile("place"),
            is_reachable: false,
            version: Some(hostile("version")),
            replicas: vec![hostile("replica")],
        }],
    };
    let address = serve_supervised(
        std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
        StatusToken::in_directories([]),
        &ClusterDir::new(&copy),
        Some(Arc::new(move || machine.clone())),
        Vec::new,
        MachineProbes::default(),
    );
    let page = format!("http://{}/", address.unwrap());
    let empty = render(&page);
    assert!(empty.contains("Status unknown") && empty.contains("503: no cluster yet"), "{empty}");

    let up = Up::start(&directory("console-page"));
    let mut file = up.file();
    for (index, node) in file.nodes.iter_mut().enumerate() {
        node.position = Some(index);
    }
    (file.nodes[3].name, file.nodes[3].zone) = (hostile("node"), Some(hostile("zone")));
    (file.writer.name, file.postgres) = (hostile("writer"), Some(free_port()));
    (file.read_only, file.replicas) = (Some(free_port()), vec![hostile("replica")]);
    file.save(&copy).unwrap();
    symlink(up.directory.join("certificates"), copy.join("certificates")).unwrap();
    wait_until("all nodes are up", || {
        console(&page)["status"]["nodes"].as_array().unwrap().iter().all(|it| it["up"] == true)
    });
    signal("-KILL", file.nodes[3].pid);
    wait_event(&page, "node", "down");

    let seen = render(&page);
    assert!(!seen.contains("<img"), "{seen}");
    let names = "own problem machine host place version replica node zone writer".split(' ');
    let names = names.chain(["node is down"]);
    let names = names.map(|it| hostile(it).replace('<', "&lt;").replace('>', "&gt;"));
    let labels = ["Zone a", "5 of 6", "unreachable", "Transactions per second", "Restore window"];
    for expected in names.chain(labels.map(String::from)) {
        assert!(seen.contains(&expected), "no {expected} in {seen}");
    }
    // By another name than a loopback address, the page needs the token.
    let token = std::fs::read_to_string(up.directory.join(TOKEN_FILE)).unwrap();
    let seen = render(&up.page().replace("127.0.0.1", &format!("me:{token}@db1.test")));
    for expected in ["Accepting writes, 1 of 6 nodes down", "caught up", "Durable LSN (VDL)"] {
        assert!(seen.contains(expected), "no {expected} in {seen}");
    }
    up.down();
}
