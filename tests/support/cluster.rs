//! A local cluster that runs under `quorate up`.

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;

use quorate_core::id::PageId;
use quorate_trials::launcher::Cluster;
use quorate_volume::client::Client;
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::volume::{Volume, VolumeConfig};
use quorate_wire::consistency::Consistency;
use serde_json::Value;

use super::{PROGRAM, Process, TIMEOUT, image, position, succeed, text, wait_for_copy, wait_until};

/// A running `quorate up --json`, and the events that it prints.
pub(crate) struct Up {
    pub(crate) process: Process,
    pub(crate) directory: PathBuf,
    events: mpsc::Receiver<Value>,
    pub(crate) ready: Value,
}

impl Up {
    /// Starts a cluster without a standby writer and without automatic restarts.
    pub(crate) fn start(directory: &Path) -> Self {
        Self::start_as(directory, &["--no-standby", "--no-repair"])
    }

    pub(crate) fn start_with_standby(directory: &Path) -> Self {
        Self::start_as(directory, &["--no-repair"])
    }

    /// Starts a cluster with the default options.
    pub(crate) fn start_supervised(directory: &Path) -> Self {
        Self::start_as(directory, &[])
    }

    pub(crate) fn start_as(directory: &Path, options: &[&str]) -> Self {
        let arguments = [&["up", "--json", "--dir", text(directory)], options].concat();
        Self::run(directory, &arguments)
    }

    /// Starts a command that runs the cluster in `directory`.
    pub(crate) fn run(directory: &Path, arguments: &[&str]) -> Self {
        let mut command = Command::new(PROGRAM);
        command.args(arguments);
        Self::spawn(directory, command)
    }

    /// Starts `command`, which runs the cluster in `directory` and prints JSON.
    pub(crate) fn spawn(directory: &Path, mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = Process(command.spawn().unwrap());
        let (sender, events) = mpsc::channel();
        let out = BufReader::new(process.0.stdout.take().unwrap());
        thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                let _ = sender.send(serde_json::from_str(&line).unwrap());
            }
        });
        let ready = events.recv_timeout(TIMEOUT).unwrap_or(Value::Null);
        if ready["event"] != "ready" {
            let _ = process.0.kill();
            let mut printed = String::new();
            let err = process.0.stderr.take().unwrap();
            io::Read::read_to_string(&mut BufReader::new(err), &mut printed).unwrap();
            panic!("the cluster is not ready: {ready} {printed}");
        }
        Self { process, directory: directory.to_path_buf(), events, ready }
    }

    /// Returns the URL of the status page.
    pub(crate) fn page(&self) -> String {
        self.ready["page"].as_str().unwrap().to_string()
    }

    pub(crate) fn file(&self) -> ClusterFile {
        ClusterFile::load(&self.directory).unwrap().unwrap()
    }

    pub(crate) fn client(&self) -> Client {
        let file = self.file();
        Client::connect(file.writer.address, &file.access(), TIMEOUT).unwrap()
    }

    /// Waits for the next event after `ready`.
    pub(crate) fn next_event(&self) -> Value {
        self.events.recv_timeout(TIMEOUT).unwrap()
    }

    /// Waits for the event of a clone that is fully copied. The copy has background priority.
    pub(crate) fn wait_until_copied(&self) {
        wait_for_copy("the clone is fully copied", || {
            self.events.try_iter().any(|event| event["event"] == "whole")
        });
    }

    pub(crate) fn status(&self) -> Value {
        let printed = succeed(&["status", "--json", "--dir", text(&self.directory)]);
        serde_json::from_slice(&printed.stdout).unwrap()
    }

    /// Returns the status of the active writer. A single status lacks one that responds late.
    pub(crate) fn writer(&self) -> Value {
        let mut writer = Value::Null;
        wait_until("the active writer responds", || {
            writer = self.status()["writer"].take();
            writer["up"] == true && writer["vdl"].is_u64()
        });
        writer
    }

    pub(crate) fn down(mut self) {
        succeed(&["down", "--dir", text(&self.directory)]);
        let status = self.process.0.wait().unwrap();
        let mut stderr = self.process.0.stderr.take();
        let mut printed = || stderr.as_mut().map(io::read_to_string);
        assert!(status.success(), "{status}: {:?}", printed());
    }
}

/// Returns whether there is an active writer and a standby.
pub(crate) fn has_standby(up: &Up) -> bool {
    let status: Value = up.status();
    status["writer"]["up"] == true && status["others"][0]["stands_by"] == true
}

/// Opens the volume of a stopped cluster until its history is cut after all earlier openings.
pub(crate) fn cut_history(directory: &Path) {
    const OPENINGS: u64 = 105;
    assert!(open_repeatedly(directory, OPENINGS) < OPENINGS);
}

/// Opens the volume of a stopped cluster `count` times, and returns the length of its history.
pub(crate) fn open_repeatedly(directory: &Path, count: u64) -> u64 {
    let file = ClusterFile::load(directory).unwrap().unwrap();
    let cluster = Cluster::start(PROGRAM.as_ref(), directory).unwrap();
    for _ in 0..count {
        let nodes = vec![cluster.addresses().to_vec()];
        let volume = Volume::open(VolumeConfig::new(cluster.access(), nodes, TIMEOUT)).unwrap();
        // A cut is at an epoch that has written.
        let page = volume.read(PageId::new(0), Consistency::Strict).unwrap().wait(TIMEOUT).unwrap();
        volume.write(vec![image(0, &page.bytes)]).unwrap().wait(TIMEOUT).unwrap();
    }
    let ranges = cluster.status(position(0)).unwrap().history_ranges;
    cluster.end(TIMEOUT).unwrap();
    // That start has recorded a cluster without PostgreSQL.
    file.save(directory).unwrap();
    ranges
}
