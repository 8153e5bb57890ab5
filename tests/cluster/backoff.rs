//! Writers that open a volume in a loop back off, whatever restarts them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_runtime::clock::Clock;
use quorate_trials::launcher::Cluster;
use quorate_volume::client::Client;
use quorate_volume::config_file::WriterFile;

use crate::support::{PROGRAM, Process, directory, free_port, text, wait_until};

/// The openings that a writer makes without delay.
const BURST: usize = 32;

/// The sum of the delays before the next three openings: 1, 2 and 4 seconds.
const DELAYS: Duration = Duration::from_secs(7);

/// A writer process with its own directory, as under systemd or Kubernetes.
pub(super) struct Writer {
    pub(super) config: PathBuf,
    pub(super) listen: std::net::SocketAddr,
}

impl Writer {
    pub(super) fn configure(cluster: &Cluster, home: &Path, standby: bool) -> Self {
        let listen = free_port();
        let file = WriterFile::new(cluster.volume(), listen, vec![cluster.addresses().to_vec()]);
        let config = home.join("writer.toml");
        fs::create_dir(home).unwrap();
        fs::write(&config, toml::to_string(&WriterFile { standby, ..file }).unwrap()).unwrap();
        Self { config, listen }
    }

    pub(super) fn start(&self) -> Process {
        Process::start(&["writer", "--leashed", "--log", "error", "--config", text(&self.config)])
    }

    /// Waits until a writer opens the volume in an epoch above `before`, and returns it.
    pub(super) fn wait_open(&self, cluster: &Cluster, before: u64) -> u64 {
        let mut epoch = 0;
        wait_until("the writer opens the volume", || {
            let client = Client::connect(self.listen, &cluster.access(), Duration::from_secs(1));
            epoch = client.map_or(0, |client| client.welcome().epoch.counter());
            epoch > before
        });
        epoch
    }
}

/// Calls `open` in a loop, and checks that the three openings after the burst are delayed.
fn assert_backs_off(mut open: impl FnMut()) {
    (0..BURST - 2).for_each(|_| open());
    let clock = Clock::start();
    let start = clock.now();
    (0..2 + 3).for_each(|_| open());
    let took = clock.now().since(start);
    assert!(took >= DELAYS, "the last five openings took {took:?}");
}

#[test]
#[ignore = "system: waits for back-off delays"]
fn a_writer_in_a_crash_loop_backs_off() {
    let root = directory("backoff-crash");
    let cluster = Cluster::start(PROGRAM.as_ref(), &root).unwrap();
    let writer = Writer::configure(&cluster, &root.join("crashing"), false);
    let mut epoch = 0;
    assert_backs_off(|| {
        let _killed = writer.start();
        epoch = writer.wait_open(&cluster, epoch);
    });
}

/// No process restarts here: the fenced writer becomes a standby and takes over again.
#[test]
#[ignore = "system: waits for back-off delays"]
fn a_standby_that_is_fenced_in_a_loop_backs_off() {
    let root = directory("backoff-fenced");
    let cluster = Cluster::start(PROGRAM.as_ref(), &root).unwrap();
    let standby = Writer::configure(&cluster, &root.join("fenced"), true);
    let _process = standby.start();
    let mut epoch = 0;
    let mut rivals = 0..;
    assert_backs_off(|| {
        epoch = standby.wait_open(&cluster, epoch);
        let home = root.join(format!("rival-{}", rivals.next().unwrap()));
        let rival = Writer::configure(&cluster, &home, false);
        let _killed = rival.start();
        epoch = rival.wait_open(&cluster, epoch);
    });
}
