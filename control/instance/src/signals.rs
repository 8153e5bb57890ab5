//! Tells a server process when to stop: on a signal, or when its standard input closes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use parking_lot::{Condvar, Mutex};
use procfs::process::Process;
use quorate_runtime::env::Waker;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The waker of a loop that polls its [`StopSignal`].
#[derive(Clone, Debug)]
pub struct Polled;

impl Waker for Polled {
    fn wake(&self) {}
}

/// Records that this process must stop, and wakes its event loop.
#[derive(Debug)]
pub struct StopSignal<W = Polled> {
    is_over: AtomicBool,
    is_orphaned: AtomicBool,
    waker: Mutex<W>,
    triggered: Condvar,
}

impl<W: Waker> StopSignal<W> {
    /// Returns a signal that only [`Self::trigger`] triggers.
    pub(crate) const fn new(waker: W) -> Self {
        let (is_over, is_orphaned) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { is_over, is_orphaned, waker: Mutex::new(waker), triggered: Condvar::new() }
    }

    /// Returns whether this process must stop.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Waits for up to `timeout` until this process must stop, and returns whether it must.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        self.triggered.wait_while_for(&mut self.waker.lock(), |_| !self.is_over(), timeout);
        self.is_over()
    }

    /// Returns whether the parent exited without requesting a stop. The other processes of the
    /// cluster are then exiting too, so a clean shutdown is impossible.
    pub(crate) fn is_orphaned(&self) -> bool {
        self.is_orphaned.load(Ordering::SeqCst)
    }

    pub(crate) fn set_waker(&self, waker: W) {
        *self.waker.lock() = waker;
    }

    pub(crate) fn trigger(&self) {
        self.is_over.store(true, Ordering::SeqCst);
        self.waker.lock().wake();
        self.triggered.notify_all();
    }
}

/// Returns the signals that stop a server. An ignored SIGHUP, as under `nohup`, stays ignored.
fn stopping() -> &'static [i32] {
    let status = Process::myself().and_then(|process| process.status());
    let ignored = status.map_or(0, |status| status.sigign);
    if ignored & (1 << (SIGHUP - 1)) == 0 { &[SIGHUP, SIGINT, SIGTERM] } else { &[SIGINT, SIGTERM] }
}

/// Returns a stop signal that SIGINT and SIGTERM trigger, and SIGHUP unless it is ignored. With
/// `exit_with_parent`, so does the end of standard input.
pub fn watch<W: Waker>(exit_with_parent: bool, waker: W) -> io::Result<Arc<StopSignal<W>>> {
    let stop = Arc::new(StopSignal::new(waker));
    let mut signals = Signals::new(stopping())?;
    let signalled = Arc::clone(&stop);
    thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            let signal = signal_hook::low_level::signal_name(signal).unwrap_or("unknown");
            tracing::info!(signal, "stopping on a signal");
            signalled.trigger();
        }
    });
    if exit_with_parent {
        let stop = Arc::clone(&stop);
        thread::spawn(move || {
            // A parent that requests a stop writes something before it closes the pipe.
            let read = io::copy(&mut io::stdin().lock(), &mut io::sink());
            stop.is_orphaned.store(matches!(read, Ok(0)), Ordering::SeqCst);
            tracing::info!("stopping because the parent process closed standard input");
            stop.trigger();
        });
    }
    Ok(stop)
}
