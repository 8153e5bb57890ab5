//! Logs the clients that an endpoint refuses itself.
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

static QUEUE: LazyLock<SyncSender<Line>> = LazyLock::new(|| {
    let (sender, lines) = mpsc::sync_channel(QUEUE_MAX);
    // Without the thread, the lines are dropped.
    let _ = thread::Builder::new().name("refusal log".into()).spawn(move || {
        for line in lines {
            write(&line);
            let count = DROPPED.swap(0, Ordering::Relaxed);
            if count > 0 {
                tracing::warn!(count, "log lines of refused connections were dropped");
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

struct Line {
    time: Timestamp,
    client: ClientRecord,
    sqlstate: &'static str,
    reason: String,
}

/// Converts a client's text for a field. The logger escapes it.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.get(..TEXT_BYTES_MAX).unwrap_or(bytes)).into_owned()
}

pub(crate) fn log(client: ClientRecord, sqlstate: &'static str, reason: String) {
    if QUEUE.try_send(Line { time: Timestamp::now(), client, sqlstate, reason }).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

fn write(Line { time, client, sqlstate, reason }: &Line) {
    let ClientRecord { address: client, endpoint, has_tls: tls, user, database } = client;
    let (user, database, time) = (user.as_str(), database.as_str(), format!("{time:.3}"));
    tracing::warn!(
        %time, %client, %endpoint, tls, user, database, %sqlstate, reason = reason.as_str(),
        "connection refused"
    );
}
