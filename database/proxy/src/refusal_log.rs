//! Logs clients with their addresses, which the server does not see.
//!
//! One thread writes the lines, so that a stalled log delays no client.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread;

use jiff::Timestamp;

/// The maximum number of lines that wait to be written. Further ones are counted and dropped.
const QUEUE_MAX: usize = 4096;

/// The maximum length of a field with a client's text.
const TEXT_BYTES_MAX: usize = 512;

static DROPPED: AtomicU64 = AtomicU64::new(0);

static QUEUE: LazyLock<SyncSender<(Timestamp, ClientRecord, Outcome)>> = LazyLock::new(|| {
    let (sender, lines) = mpsc::sync_channel(QUEUE_MAX);
    // Without the thread, the lines are dropped.
    let _ = thread::Builder::new().name("connection log".into()).spawn(move || {
        for (time, client, outcome) in lines {
            write(time, &client, &outcome);
            let count = DROPPED.swap(0, Ordering::Relaxed);
            if count > 0 {
                tracing::warn!(count, "connection log lines were dropped");
            }
        }
    });
    sender
});

/// What is known about a client.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientRecord {
    /// Its address and port.
    pub(crate) address: String,
    pub(crate) endpoint: &'static str,
    pub(crate) has_tls: bool,
    pub(crate) user: String,
    pub(crate) database: String,
}

/// How a client's startup ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    Authorized { backend_pid: u32 },
    Refused { by: &'static str, sqlstate: String, reason: String },
}

/// Converts a client's or a server's text for a field. The logger escapes it.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..TEXT_BYTES_MAX).unwrap_or(bytes)).into_owned()
}

pub(crate) fn log(client: ClientRecord, outcome: Outcome) {
    if QUEUE.try_send((Timestamp::now(), client, outcome)).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

fn write(time: Timestamp, record: &ClientRecord, outcome: &Outcome) {
    let ClientRecord { address: client, endpoint, has_tls: tls, user, database } = record;
    let (user, database, time) = (user.as_str(), database.as_str(), format!("{time:.3}"));
    match outcome {
        Outcome::Authorized { backend_pid } => tracing::info!(
            %time, %client, %endpoint, tls, user, database, backend_pid, "connection authorized"
        ),
        Outcome::Refused { by, sqlstate, reason } => tracing::warn!(
            %time, %client, %endpoint, tls, user, database, %by, %sqlstate,
            reason = reason.as_str(), "connection refused"
        ),
    }
}
