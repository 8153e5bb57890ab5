//! Nodes, a writer and a reader whose configuration files have host names.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Command, Stdio};

use quorate_runtime::hosts::FILE_VARIABLE;
use serde_json::Value;

use crate::support::{PROGRAM, Process, directory, fail, run, succeed, text, wait_until};

#[test]
fn a_cluster_runs_on_host_names() {
    let home = directory("host-names");
    let free = [(); 8].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
    let names = free.map(|it| format!("localhost:{}", it.local_addr().unwrap().port()));
    let (nodes, writer, reader) = (&names[..6], &names[6], &names[7]);
    let start = |role: &str, name: &str, listen: &str, keys: String| {
        let path = home.join(format!("{name}.toml"));
        let common = format!("volume = \"a1\"\nplain = true\nlisten = \"{listen}\"\n");
        fs::write(&path, common + &keys).unwrap();
        let mut command = Command::new(PROGRAM);
        command.args([role, "--config", text(&path)]).env(FILE_VARIABLE, home.join("hosts"));
        Process(command.stderr(Stdio::null()).spawn().unwrap())
    };
    let node = |(position, name): (usize, &String)| {
        let listen = name.replace("localhost", ["LocalHost", "127.0.0.1"][position % 2]);
        let keys = format!(
            "groups = 1\ngroup = 0\nposition = {position}\ndirectory = \"{position}\"\n\
             peers = {nodes:?}\n"
        );
        start("node", &format!("node{position}"), &listen, keys)
    };
    let _nodes: Vec<Process> = nodes.iter().enumerate().map(node).collect();
    let segments = format!("segments = [{nodes:?}]\n");
    let writer_process = start("writer", "writer", writer, segments.clone());
    let _reader = start("reader", "reader", reader, format!("{segments}writers = [{writer:?}]\n"));

    let config = home.join("writer.toml");
    let config = text(&config);
    wait_until("a write", || run(&["write", "7", "named", "--config", config]).status.success());
    wait_until("the reader has the page", || {
        run(&["read", "7", "--reader", reader, "--config", config]).stdout.starts_with(b"named")
    });
    let status = succeed(&["status", "--json", "--config", config]);
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["writer"]["address"], **writer);
    assert_eq!(status["nodes"][5]["address"], *nodes[5]);
    for (command, name) in [("status", writer), ("members", &nodes[0])] {
        let printed = String::from_utf8(succeed(&[command, "--config", config]).stdout).unwrap();
        assert!(printed.contains(name) && !printed.contains("100::"), "{printed}");
    }
    assert!(fs::read_to_string(home.join("hosts")).unwrap().starts_with("localhost 127.0.0.1"));

    drop(writer_process);
    let error = fail(&["read", "7", "--config", config]);
    assert!(error.contains(writer), "{error}");
}
