//! Returns the space of freed pages to the storage nodes, by writing an empty version of each.
//!
//! Those writes push older states out of the nodes' backtrack window, and the state before a `DROP`
//! is the likeliest target of a backtrack. They therefore wait until every state in the window is
//! *expendable*: it is archived, or older than the archive's retention. They come in portions, and
//! wait again before each, because a later mistake needs the window too.

use std::ops::RangeInclusive;
use std::sync::Weak;
use std::thread;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_decisions::SOUND;
use quorate_decisions::reclaiming::{are_expendable, spares_pins};
use quorate_runtime::clock::{Clock, Timestamp};

use crate::files::Files;
use crate::mounting::WritableVolume;
use crate::pages::Sparse;
use crate::source::sliding::SLIDE_LSNS;
use crate::space::Extent;

/// How long a page stays free first. The WAL reuses many of its own pages sooner.
const FREE_FOR: Duration = Duration::from_secs(20);

/// The least age at which a state is expendable that is not archived.
const EXPENDABLE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Fewer freed pages than these 16 MiB wait for more, or for their reuse.
const PAGES_MIN: u64 = 2048;

/// From these 512 MiB on, the window is shortened, because an idle database never moves it.
const SHORTENING_PAGES: u64 = 65_536;

/// The pages per request, and the pause after each: at most 100 MiB are reclaimed per second.
const BATCH_PAGES: usize = 64;
const BATCH_PAUSE: Duration = Duration::from_millis(5);

/// After a mount, one in this many free pages is read, to find those that an earlier one has left.
const SAMPLE_PAGES: u64 = 64;

/// The writes pause while a pin is older, so that it can slide before it expires.
const PIN_AGE_MAX: u64 = 5 * SLIDE_LSNS;

const POLL: Duration = Duration::from_secs(1);

/// The background task of one mount. It ends when the files are dropped or have failed.
pub struct Reclaimer<A> {
    /// The file system whose freed pages are emptied.
    pub files: Weak<Files<WritableVolume>>,
    /// The nodes' backtrack window, in LSNs.
    pub window: u64,
    /// How far back the archive is to reach, or zero without one.
    pub retention: Duration,
    /// Returns the LSNs between which the archive has every state that it is to keep.
    pub archived: A,
}

impl<A: Fn() -> Option<RangeInclusive<Lsn>> + Send + 'static> Reclaimer<A> {
    /// Starts the task. A failure only leaves space in use.
    pub fn start(self) {
        self.with(Files::take_freed);
        let _ = thread::Builder::new().name("reclaim".into()).spawn(move || self.run());
    }

    fn run(&self) -> Option<()> {
        let mut freed = PageSet::default();
        self.wait_for(&mut freed, |files| files.pages().source().is_none())?;
        freed.extend(self.find_leftovers()?.iter());
        loop {
            while freed.count() < PAGES_MIN {
                self.pause(&mut freed)?;
            }
            let due = std::mem::take(&mut freed);
            let count = self.empty(&due, &mut freed)?;
            if count >= SHORTENING_PAGES {
                tracing::info!(pages = count, "freed pages returned to the storage nodes");
                let end = self.wait_until_expendable(Duration::ZERO, &mut freed)?;
                self.wait_for(&mut freed, |files| spares_pins(SOUND, oldest_pin(files), end))?;
                self.with(|files| files.pages().own().volume().handle().start_window_at(end))?;
            }
        }
    }

    /// Empties the `due` pages that are still free, and returns their number.
    fn empty(&self, due: &PageSet, freed: &mut PageSet) -> Option<u64> {
        let (mut pages, mut count, mut least) = (due.iter().peekable(), 0, FREE_FOR);
        while pages.peek().is_some() {
            self.wait_until_expendable(std::mem::take(&mut least), freed)?;
            let end = count + (self.window / 4).max(PAGES_MIN);
            while count < end && pages.peek().is_some() {
                let vdl = self.vdl()?;
                if self.with(oldest_pin)?.is_some_and(|pin| vdl.since(pin) > PIN_AGE_MAX) {
                    break;
                }
                // A page that was freed again waits for the next round.
                let batch = pages.by_ref().filter(|page| !freed.contains(*page));
                let batch: Vec<PageId> = batch.take(BATCH_PAGES).collect();
                count += self.with(|files| files.discard(&batch))?.ok()?;
                thread::sleep(BATCH_PAUSE);
            }
        }
        Some(count)
    }

    fn with<T>(&self, job: impl FnOnce(&Files<WritableVolume>) -> T) -> Option<T> {
        self.files.upgrade().filter(|files| files.failed().is_none()).map(|files| job(&files))
    }

    fn vdl(&self) -> Option<Lsn> {
        self.with(|files| files.pages().own().volume().vdl())
    }

    /// Waits a moment, and adds to the `freed` pages. Returns the VDL.
    fn pause(&self, freed: &mut PageSet) -> Option<Lsn> {
        thread::sleep(POLL);
        let vdl = self.vdl()?;
        freed.extend(self.with(Files::take_freed)?.into_iter().flat_map(Extent::pages));
        Some(vdl)
    }

    /// Waits until a condition `holds` throughout [`FREE_FOR`].
    fn wait_for(
        &self,
        freed: &mut PageSet,
        holds: impl Fn(&Files<WritableVolume>) -> bool,
    ) -> Option<()> {
        let mut clock = Clock::start();
        while clock.now() < Timestamp::new(FREE_FOR) {
            self.pause(freed)?;
            if !self.with(&holds)? {
                clock = Clock::start();
            }
        }
        Some(())
    }

    /// Waits until the states up to the current one are expendable, and at `least` so long. Returns
    /// the LSN of that.
    fn wait_until_expendable(&self, least: Duration, freed: &mut PageSet) -> Option<Lsn> {
        let last = self.pause(freed)?;
        let clock = Clock::start();
        loop {
            let window_start = Lsn::new(self.pause(freed)?.get().saturating_sub(self.window));
            let is_expendable = are_expendable(SOUND, window_start, last, (self.archived)());
            let needed = if is_expendable { least } else { self.retention.max(EXPENDABLE_AFTER) };
            if clock.now() >= Timestamp::new(needed) {
                return Some(last);
            }
        }
    }

    /// Returns the free pages near those samples that are not empty.
    fn find_leftovers(&self) -> Option<PageSet> {
        let mut found = PageSet::default();
        for mut free in
            self.with(|files| files.look(|tree| Ok(Vec::from_iter(tree.space.unused()))))?.ok()?
        {
            while free.count > 0 {
                let mut parts = Vec::new();
                while free.count > 0 && parts.len() < 4 * BATCH_PAGES {
                    let (part, rest) = free.cut(SAMPLE_PAGES);
                    parts.push(part);
                    free = rest;
                }
                let samples: Vec<PageId> = parts.iter().map(|it| PageId::new(it.start)).collect();
                let read =
                    self.with(|files| files.pages().own().find(&samples))?.unwrap_or_default();
                for (part, bytes) in parts.iter().zip(&read) {
                    if bytes.as_ref().is_some_and(|bytes| !bytes.is_empty()) {
                        found.extend(part.pages());
                    }
                }
                thread::sleep(BATCH_PAUSE);
                // Beyond so many pages that were never written, the volume has not been used.
                if read.iter().all(Option::is_none) {
                    break;
                }
            }
        }
        Some(found)
    }
}

fn oldest_pin(files: &Files<WritableVolume>) -> Option<Lsn> {
    files.pages().own().volume().handle().oldest_pin()
}
