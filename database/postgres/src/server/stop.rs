//! The clean shutdown of a server.

use std::thread;
use std::time::Duration;

use quorate_fs::timeouts;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::stall::StallTimer;
use rustix::process::Signal;

use super::Server;
use crate::control::ControlFile;
use crate::delivery::{self, Confirmation, Consumers, Delivery};
use crate::drained_slots::SlotSessions;
use crate::mounted::refusal;
use crate::sql::{Session, after};
use crate::storage::Storage;
use crate::{PostgresError, SERVER_POLL, activity, orphans, shutdown};

/// How long a WAL sender may continue if its consumer can resume from the next primary. A logical
/// one that does not confirm blocks the shutdown checkpoint. The archiver gets as long after that.
const BRIEF_WAIT: Duration = Duration::from_secs(2);

/// How long the server may take to list its consumers.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The time between two checks of a shutdown that takes long.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// One shutdown.
struct Stop<'a> {
    storage: &'a dyn Storage,
    timeout: Duration,
    delivery: &'a dyn Fn() -> Delivery,
    progress: &'a (dyn Fn() -> String + Sync),
    consumers: Consumers,
    /// Which consumer lacks what.
    undelivered: Vec<String>,
    /// The last transaction that all logical slots have confirmed, if they must.
    confirmed: Option<u64>,
}

impl Server {
    /// Shuts it down with a checkpoint, and waits for as long as that makes progress.
    ///
    /// # Errors
    /// When the shutdown checkpoint was not written. The next start is then a crash recovery.
    pub fn end(self) -> Result<(), PostgresError> {
        self.shut_down(timeouts::shutdown())
    }

    /// Like [`Self::end`], and waits for the consumers of its WAL. `delivery` may become brief
    /// meanwhile. Returns which of them lacks what.
    pub fn end_delivering(
        self,
        delivery: &dyn Fn() -> Delivery,
    ) -> Result<Option<String>, PostgresError> {
        self.stop(timeouts::shutdown(), delivery)
    }

    pub(crate) fn shut_down(self, timeout: Duration) -> Result<(), PostgresError> {
        self.stop(timeout, &|| Delivery::Brief).map(drop)
    }

    fn stop(
        mut self,
        timeout: Duration,
        delivery: &dyn Fn() -> Delivery,
    ) -> Result<Option<String>, PostgresError> {
        let storage = &*self.storage.upgrade().ok_or(PostgresError::Ended)?;
        let reporter = self.places.reporter.clone();
        let sending = delivery::progress(self.pid(), storage);
        let progress = &|| shutdown::progress(storage.durable_writes()) + &sending();
        let (consumers, undelivered) = Default::default();
        let mut stop =
            Stop { storage, timeout, delivery, progress, consumers, undelivered, confirmed: None };
        activity::publish_during(&reporter, progress, || {
            self.close();
            if self.ended()?.is_none() {
                stop.begin(&self);
            }
            stop.wait(&mut self)
        })?;
        stop.undelivered.extend(stop.consumers.archive_gap(storage));
        if let Some(confirmed) = stop.confirmed
            && ControlFile::read(storage)?.next_transaction > confirmed + 1
        {
            stop.undelivered.push(delivery::LATE_COMMIT.into());
        }
        let is_reported = delivery() != Delivery::Brief && !stop.undelivered.is_empty();
        Ok(is_reported.then(|| stop.undelivered.join(", and ")))
    }
}

impl Stop<'_> {
    /// Returns how long consumers may stall. That leaves time for the checkpoint.
    fn consumer_timeout(&self) -> Duration {
        self.timeout * 2 / 3
    }

    fn begin(&mut self, server: &Server) {
        let delivery = (self.delivery)();
        if delivery != Delivery::Brief
            && let Err(error) = self.prepare(server, delivery)
        {
            self.consumers = Consumers::by_title(server.pid());
            if delivery == Delivery::Confirmed {
                self.undelivered.push(format!("the replication slots cannot be checked: {error}"));
            }
        }
        server.signal(Signal::INT);
    }

    fn prepare(&mut self, server: &Server, delivery: Delivery) -> Result<(), PostgresError> {
        let is_late = &after(QUERY_TIMEOUT.min(self.timeout / 4));
        let session = Session::connect(&server.places.address(), is_late)?;
        let consumers = Consumers::of(&session, is_late)?;
        if delivery == Delivery::Confirmed {
            let others = SlotSessions::open(&server.places.address(), &session, is_late)?;
            // A smart shutdown admits no new session, and waits for this one.
            server.signal(Signal::TERM);
            let is_lost = &|| self.storage.failure().is_some();
            match delivery::await_slots(&session, &others, self.consumer_timeout(), is_lost)? {
                Confirmation::Needless => {}
                Confirmation::Through(transaction) => self.confirmed = Some(transaction),
                Confirmation::Lacking(lacks) => self.undelivered = lacks,
            }
        }
        if self.undelivered.is_empty() {
            self.consumers = consumers;
        }
        Ok(())
    }

    fn wait(&mut self, server: &mut Server) -> Result<(), PostgresError> {
        let unclean = |cause: String| refusal("no shutdown checkpoint", cause);
        let clock = Clock::start();
        let mut stall = StallTimer::new(self.timeout);
        let mut consumer_stall = StallTimer::new(self.consumer_timeout());
        let mut checked = clock.now();
        let mut checkpointed = None;
        loop {
            let has_exited = server.ended()?.is_some();
            if let Some(error) = self.storage.failure() {
                return Err(unclean(error.to_string()));
            }
            if !has_exited && clock.now().since(checked) < CHECK_INTERVAL {
                thread::sleep(SERVER_POLL);
                continue;
            }
            checked = clock.now();
            let has_checkpoint = ControlFile::read(self.storage)?.has_stopped();
            if has_exited {
                let early = || unclean(format!("it exited early: {}", server.words()));
                return has_checkpoint.ok_or_else(early);
            }
            let progress = Some((self.progress)());
            let is_stalled = consumer_stall.check(progress.clone()).is_err();
            let is_brief = (self.delivery)() == Delivery::Brief;
            if is_stalled || is_brief {
                self.undelivered.extend(self.consumers.give_up(server.pid()));
            }
            if is_stalled || checked > Timestamp::new(BRIEF_WAIT) {
                self.consumers.disconnect_others(server.pid());
            }
            if has_checkpoint {
                let waited = checked.since(*checkpointed.get_or_insert(checked));
                if is_stalled {
                    return Ok(());
                }
                if is_brief && waited > BRIEF_WAIT {
                    // It completes its current file. A partial one could block the archive.
                    orphans::terminate(server.pid(), orphans::ARCHIVER);
                }
            }
            stall.check(progress).map_err(|stalled| unclean(stalled.to_string()))?;
        }
    }
}
