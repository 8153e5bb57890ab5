//! Tells an origin on several machines which clones still need its pages, so that it refuses a
//! backtrack that would lose one. It cannot read their directories, as a local origin does.
//!
//! Every machine that may run a backtrack holds the lease in memory.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use quorate_api::client::Client;
use quorate_api::route::{Call, Route};
use quorate_core::lsn::Lsn;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::tls::Transport;
use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, bail, clones, fault};
use serde::{Deserialize, Serialize};

/// The file with the port of the origin's API, in the directory that describes the origin.
pub const API_PORT_FILE: &str = "api-port.txt";

const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// So many failed renewals in a row are logged, before the lease expires.
const WARNING_FAILURES: u32 = 5;

/// How long the lease of a clone lasts that was killed or is unreachable.
const LEASE: Duration = Duration::from_secs(60);

/// The most leases, and the longest name of a clone.
const LEASES_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 8192;

/// The body of [`Route::CloneLease`].
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LeaseRequest {
    /// The clone's host, directory and supervisor.
    clone: String,
    /// The LSN at which it was cloned, or `None` to end the lease.
    lsn: Option<Lsn>,
}

/// The origin's side: by clone, its LSN and the last renewal.
#[derive(Debug, Default)]
pub(crate) struct Leases(Mutex<BTreeMap<String, (Lsn, Timestamp)>>);

impl Leases {
    pub(crate) fn record(&self, request: LeaseRequest, now: Timestamp) -> Result<()> {
        let LeaseRequest { clone, lsn } = request;
        let mut leases = self.0.lock();
        leases.retain(|name, (_, renewed)| *name != clone && now.since(*renewed) < LEASE);
        if leases.len() >= LEASES_MAX || clone.len() > NAME_BYTES_MAX {
            let limits = format!("{LEASES_MAX} clones, with names of {NAME_BYTES_MAX} bytes");
            bail!(Refused, "a machine holds the leases of at most {limits}");
        }
        leases.extend(lsn.map(|lsn| (clone, (lsn, now))));
        Ok(())
    }

    /// Returns a clone that a backtrack to `target` would lose.
    pub(crate) fn after(&self, target: Lsn, now: Timestamp) -> Option<String> {
        let leases = self.0.lock();
        let mut live = leases.iter().filter(|(_, (_, renewed))| now.since(*renewed) < LEASE);
        live.find(|(_, (lsn, _))| *lsn > target).map(|(clone, _)| clone.clone())
    }
}

/// The clone's side. It renews the lease until the copy is complete, or it is dropped.
#[derive(Debug, Default)]
pub struct Renewal {
    /// A thread for each machine, which stops when its sender is dropped.
    stops: Vec<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Renewal {
    /// Takes the lease, if the cluster in `directory` is an incomplete clone of several machines.
    pub fn start(directory: &Path) -> Result<Self> {
        let mut renewal = Self::default();
        let Some(origin) = clones::origin(directory)? else { return Ok(renewal) };
        let port = match fs::read_to_string(origin.directory.join(API_PORT_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(renewal),
            port => port?.trim().parse()?,
        };
        let file = ClusterDir::new(&origin.directory)
            .file()?
            .ok_or_else(|| fault!(NotFound, "the origin has no cluster.toml"))?;
        let Transport::Tls(credentials) = &file.transport else { return Ok(renewal) };
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let path = directory.canonicalize()?;
        let clone = format!("{host}:{} (process {})", path.display(), std::process::id());
        let (starting, started) = mpsc::channel::<()>();
        for mut writer in file.all_writers() {
            writer.address.set_port(port);
            let (client, clone) = (Client::new(writer.address, credentials.clone()), clone.clone());
            let send = move |lsn| {
                let request = LeaseRequest { clone: clone.clone(), lsn };
                let call = Call::with(&request);
                client.call::<()>(Route::CloneLease, &call, REQUEST_TIMEOUT)
            };
            let (stop, stopped) = mpsc::channel();
            let (path, at, mut starting) = (path.clone(), origin.at, Some(starting.clone()));
            let renew = move || {
                let mut failures = 0_u32;
                while !matches!(clones::origin(&path), Ok(None)) {
                    let failure = send(Some(at)).err();
                    drop(starting.take());
                    failures = if failure.is_some() { failures.saturating_add(1) } else { 0 };
                    if let Some(error) = failure.filter(|_| failures == WARNING_FAILURES) {
                        tracing::warn!(%error, "a backtrack on that machine may lose this clone");
                    }
                    if stopped.recv_timeout(RENEW_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                        break;
                    }
                }
                let _ = send(None);
            };
            renewal.stops.push(stop);
            renewal.threads.push(thread::Builder::new().name("clone-lease".into()).spawn(renew)?);
        }
        // This returns when every thread has sent its first request.
        drop(starting);
        let _ = started.recv();
        Ok(renewal)
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.stops.clear();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_blocks_earlier_targets_until_it_ends_or_expires() -> Result<()> {
        let (leases, start) = (Leases::default(), Timestamp::default());
        let request = |lsn| LeaseRequest { clone: "host:/copy".into(), lsn };
        let blocks = |target, now| leases.after(Lsn::new(target), now).is_some();
        leases.record(request(Some(Lsn::new(7))), start)?;
        assert!(blocks(6, start) && !blocks(7, start) && !blocks(6, start.after(LEASE)));
        leases.record(request(Some(Lsn::new(7))), start.after(RENEW_INTERVAL))?;
        assert!(blocks(6, start.after(LEASE)));
        leases.record(request(None), start.after(LEASE))?;
        assert!(!blocks(6, start.after(LEASE)));
        Ok(())
    }
}
