//! The disk use of nodes, and removing the data of replaced ones.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::os::unix::fs::symlink;

use quorate_spec::cluster::has_no_log;

use crate::support::cluster::Up;
use crate::support::{directory, fail, http, signal, succeed, text, wait_long_until};

#[test]
fn a_replaced_node_is_removed_only_with_six_intact_copies() {
    let home = directory("cleanup");
    let up = Up::start(&home);
    let quorate = |arguments: &[&str]| {
        String::from_utf8(succeed(&[arguments, &["--dir", text(&home)]].concat()).stdout).unwrap()
    };
    quorate(&["write", "1", "kept"]);
    quorate(&["repair", "a1"]);
    symlink(home.join("b1"), home.join("link")).unwrap();
    let listed = quorate(&["cleanup", "--dry-run"]);
    assert!(listed.starts_with("a1: ") && listed.lines().count() == 1, "{listed}");

    signal("-KILL", up.file().nodes.iter().find(|node| node.name == "c1").unwrap().pid);
    assert!(fail(&["cleanup", "--dir", text(&home)]).contains("nothing was removed"));
    assert!(!has_no_log(&home.join("a1")));

    quorate(&["repair", "c1"]);
    fs::write(home.join("a1/notes.txt"), "an operator's").unwrap();
    assert_eq!(quorate(&["cleanup", "--json"]).lines().count(), 2);
    assert!(has_no_log(&home.join("a1")) && !home.join("a1/node.toml").exists());
    assert!(home.join("a1/notes.txt").exists() && !has_no_log(&home.join("b1")));
    assert!(quorate(&["cleanup"]).starts_with("no replaced node"));
    assert!(quorate(&["read", "1"]).contains("kept"));

    let page = up.page();
    wait_long_until("the six nodes report their disk use", || {
        let (_, metrics) = http::get(&page, "/metrics");
        let used = metrics.lines().filter(|it| it.starts_with("quorate_node_disk_used_bytes{"));
        used.filter(|line| !line.ends_with(" 0")).count() == 6
    });
    up.down();
}
