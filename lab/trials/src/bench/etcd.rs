//! A comparison with durable puts to a three-member etcd cluster.
//!
//! etcd is driven through its JSON gateway on the leader, without TLS, over one keep-alive HTTP/1.1
//! connection per write in flight. The gateway costs etcd CPU time that a gRPC client would not, so
//! the figures understate etcd. Apart from its storage quota, etcd has its default settings.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_runtime::clock::Clock;
use quorate_spec::cluster::free_addresses;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use ureq::Agent;

use super::harness::{self, BenchError, Options, PAGES, TIMEOUT};
use super::report::Row;
use super::{Load, Samples};
use crate::launcher::Cluster;
use crate::process::ChildGuard;
use crate::timing::{elapsed, retry, timed};

/// The smallest fault-tolerant etcd cluster.
const MEMBERS: usize = 3;

/// More than the benchmark writes. The default is 2 GB.
const QUOTA_BYTES: &str = "8589934592";

/// Returns the `etcd` executable on `PATH`, if any.
#[must_use]
pub fn find() -> Option<PathBuf> {
    on_path("etcd")
}

/// Returns the executable called `name` on `PATH`, if any.
#[must_use]
pub fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(name)).find(|file| file.is_file())
}

/// Compares a volume with a cluster of the executable `etcd`, and passes each row to `report`.
///
/// # Errors
/// If a process or a write fails.
pub fn run(
    options: &Options,
    etcd: &Path,
    report: impl FnMut(&Row) -> io::Result<()>,
) -> Result<(), BenchError> {
    // 1024 writes in flight need more connections than the usual soft limit allows.
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let cluster = Cluster::start(&options.executable, &options.directory.join("quorate"))?;
    let mut volume = harness::open(&cluster)?;
    let members = Members::start(etcd, &options.directory.join("etcd"))?;
    let leader = retry(TIMEOUT, || members.leader()).map_err(BenchError::Etcd)?;
    let mut etcd = Gateway { leader, connections: Vec::new(), puts: AtomicU64::new(0) };
    harness::compare(options, &mut [("quorate", &mut volume), ("etcd", &mut etcd)], false, report)
}

/// The processes of an etcd cluster. They are killed on drop.
#[derive(Debug)]
pub struct Members {
    _processes: Vec<ChildGuard>,
    clients: Vec<SocketAddr>,
}

impl Members {
    /// Starts a new etcd cluster in `directory`.
    ///
    /// # Errors
    /// If a member cannot be started.
    pub fn start(executable: &Path, directory: &Path) -> Result<Self, BenchError> {
        let mut clients = free_addresses(2 * MEMBERS)?;
        let peers = clients.split_off(MEMBERS);
        let cluster: Vec<String> =
            (0..).zip(&peers).map(|(index, peer)| format!("m{index}=http://{peer}")).collect();
        let start = |(index, (client, peer))| {
            let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
            fs::create_dir_all(directory)?;
            ChildGuard::spawn(
                Command::new(executable)
                    .args(["--name", &format!("m{index}"), "--initial-cluster", &cluster.join(",")])
                    .args(["--initial-cluster-state", "new"])
                    .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                    .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                    .args(["--quota-backend-bytes", QUOTA_BYTES, "--data-dir"])
                    .arg(directory.join(format!("m{index}")))
                    .stdin(Stdio::null())
                    .stdout(Stdio::null())
                    .stderr(File::create(directory.join(format!("m{index}.log")))?),
            )
        };
        let processes: io::Result<_> = clients.iter().zip(&peers).enumerate().map(start).collect();
        Ok(Self { _processes: processes.map_err(BenchError::Etcd)?, clients })
    }

    /// Returns the members' client addresses.
    #[must_use]
    pub fn clients(&self) -> &[SocketAddr] {
        &self.clients
    }

    fn leader(&self) -> io::Result<SocketAddr> {
        let is_leader = |member: &SocketAddr| {
            let status =
                post(&agent(TIMEOUT), *member, "maintenance/status", "{}").unwrap_or_default();
            let status: Value = serde_json::from_str(&status).unwrap_or_default();
            status.get("leader").is_some_and(|id| status.pointer("/header/member_id") == Some(id))
        };
        let leader = self.clients.iter().copied().find(is_leader);
        leader.ok_or_else(|| io::Error::other(format!("no leader was elected within {TIMEOUT:?}")))
    }
}

/// Returns an HTTP client that ignores proxy settings in the environment.
pub(crate) fn agent(timeout: Duration) -> Agent {
    // No global timeout: it would start a resolver thread for every request.
    let (config, timeout) = (Agent::config_builder().proxy(None), Some(timeout));
    let config = config.timeout_connect(timeout).timeout_send_body(timeout);
    config.timeout_recv_response(timeout).timeout_recv_body(timeout).build().into()
}

fn post(agent: &Agent, member: SocketAddr, method: &str, body: &str) -> io::Result<String> {
    let response = agent.post(format!("http://{member}/v3/{method}")).send(body);
    response.and_then(|it| it.into_body().read_to_string()).map_err(ureq::Error::into_io)
}

/// A client of the leader's JSON gateway.
struct Gateway {
    leader: SocketAddr,
    /// One for each write in flight. They stay open between turns.
    connections: Vec<Agent>,
    puts: AtomicU64,
}

impl Load for Gateway {
    type Error = BenchError;

    fn drive(&mut self, count: usize, bytes: &[u8], span: Duration) -> Result<Samples, BenchError> {
        self.connections.resize_with(count, || agent(TIMEOUT));
        let (clock, value) = (Clock::start(), BASE64_STANDARD.encode(bytes));
        let put_until_over = |agent| -> io::Result<Vec<Duration>> {
            let mut latencies = Vec::new();
            while elapsed(clock) < span {
                let key = self.puts.fetch_add(1, Ordering::Relaxed) % PAGES;
                let key = BASE64_STANDARD.encode(key.to_be_bytes());
                let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
                latencies.push(timed(|| post(agent, self.leader, "kv/put", &body))?.0);
            }
            Ok(latencies)
        };
        let latencies: io::Result<Vec<_>> = thread::scope(|scope| {
            let spawn = |agent| scope.spawn(move || put_until_over(agent));
            let clients: Vec<_> = self.connections.iter().map(spawn).collect();
            let panicked = |_| io::Error::other("a client thread panicked");
            clients.into_iter().map(|client| client.join().map_err(panicked)?).collect()
        });
        let latencies = latencies.map_err(BenchError::Etcd)?.concat();
        Ok(Samples { latencies, elapsed: elapsed(clock) })
    }
}
