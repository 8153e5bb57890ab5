//! The shared memory by which a server's sessions wait until it is fresh, and their settings.
//!
//! A session that has received a request waits for the next round. The server's instance begins
//! rounds and grants them, by the rules of `quorate_decisions::read_index`.

use core::ffi::CStr;
use core::sync::atomic::AtomicU32;
use core::sync::atomic::Ordering::SeqCst;
use core::time::Duration;

/// The setting that chooses between `fresh` and `eventual` reads.
pub const READS: &CStr = c"quorate.reads";

/// The setting that limits the wait.
pub const READ_TIMEOUT: &CStr = c"quorate.read_timeout";

/// Marks a session of the reader endpoint. No other session of a primary waits.
pub const READER_SESSION: &CStr = c"quorate.reader_session";

/// Makes a WAL sender append the end of the durable WAL, as 8 big-endian bytes, to each keepalive
/// message that answers its standby.
pub const READ_INDEX: &CStr = c"quorate.read_index";

/// The size of such a message, without its header and that position.
pub const KEEPALIVE_BYTES: usize = 18;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// No session needs another round, and the instance is asleep.
const IDLE: u32 = 0;

/// A session needs another round.
const WANTED: u32 = 1;

/// A question is in flight. The instance looks again when that is answered.
const ASKING: u32 = 2;

/// The [`Rounds::role`] of a replica, where all sessions wait. That of a primary is zero.
pub const REPLICA: u32 = 1;

/// That of a replica in a secondary region, which has no rounds.
pub const REMOTE_REPLICA: u32 = 2;

/// The most blockers of the replay. Further ones are published once these have finished.
const BLOCKERS_MAX: usize = 32;

/// The shared words. Round numbers wrap.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Rounds {
    /// What the server is.
    pub role: AtomicU32,
    /// The process IDs of the sessions for whose locks the replay waits, as a search has found.
    blockers: [AtomicU32; BLOCKERS_MAX],
    searches_begun: AtomicU32,
    searches_ended: AtomicU32,
    demand: AtomicU32,
    begun: AtomicU32,
    /// The futex on which the instance sleeps. Each ring changes it.
    pub bell: AtomicU32,
    /// The last round that is granted. Sessions sleep on it, each with the [`bit`] of its round.
    pub granted: AtomicU32,
}

/// Returns the futex bit of the sessions that wait for `round`.
#[must_use]
pub const fn bit(round: u32) -> u32 {
    1 << (round % u32::BITS)
}

/// Returns whether `round` is `granted` or earlier.
#[must_use]
pub const fn is_granted(round: u32, granted: u32) -> bool {
    granted.wrapping_sub(round).cast_signed() >= 0
}

impl Rounds {
    /// Returns a round that has not begun yet, and whether the session must ring for it.
    pub fn request(&self) -> (u32, bool) {
        let round = self.begun.load(SeqCst).wrapping_add(1);
        (round, self.demand.swap(WANTED, SeqCst) == IDLE)
    }

    /// Returns whether a session needs another round. If not, the next one that does will ring.
    pub fn is_wanted(&self) -> bool {
        self.demand.compare_exchange(ASKING, IDLE, SeqCst, SeqCst) == Err(WANTED)
    }

    /// Publishes the sessions for whose locks the replay waits, which `search` finds.
    pub fn find_blockers<I: IntoIterator<Item = u32>>(&self, search: impl FnOnce() -> I) {
        let number = self.searches_begun.fetch_add(1, SeqCst).wrapping_add(1);
        let mut pids = search().into_iter();
        self.blockers.iter().for_each(|word| word.store(pids.next().unwrap_or(0), SeqCst));
        self.searches_ended.store(number, SeqCst);
    }

    /// Returns a search that has not begun yet. An earlier one may have seen a released lock.
    pub fn next_search(&self) -> u32 {
        self.searches_begun.load(SeqCst).wrapping_add(1)
    }

    /// Returns whether `search`, or a later one, has found that the replay waits for `pid`.
    pub fn is_blocker(&self, pid: u32, search: u32) -> bool {
        is_granted(search, self.searches_ended.load(SeqCst))
            && self.blockers.iter().any(|word| word.load(SeqCst) == pid)
    }

    /// Publishes that `round` begins. Its question is sent afterwards.
    pub fn begin(&self, round: u32) {
        self.demand.store(ASKING, SeqCst);
        self.begun.store(round, SeqCst);
    }
}

/// What a session has chosen.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Reads {
    /// It waits for up to this long.
    Fresh(Duration),
    /// It never waits.
    Eventual,
    /// It has asked for fresh reads where there are none.
    Unavailable,
    /// The setting of this name is invalid.
    Invalid(&'static CStr),
}

impl Reads {
    /// Parses the settings, which `setting` looks up. One that is missing or empty has its default.
    pub fn of<'a>(setting: impl Fn(&CStr) -> Option<&'a [u8]>) -> Self {
        let value = |name| setting(name).map(<[u8]>::trim_ascii).filter(|text| !text.is_empty());
        match value(READS) {
            Some(text) if text.eq_ignore_ascii_case(b"eventual") => Self::Eventual,
            Some(text) if !text.eq_ignore_ascii_case(b"fresh") => Self::Invalid(READS),
            Some(_) | None => {
                let timeout = value(READ_TIMEOUT).map_or(Some(DEFAULT_TIMEOUT), timeout);
                timeout.map_or(Self::Invalid(READ_TIMEOUT), Self::Fresh)
            }
        }
    }
}

/// As in `statement_timeout`, a plain number is in milliseconds, and zero means no limit.
fn timeout(text: &[u8]) -> Option<Duration> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
    let (number, unit) = text.split_at_checked(digits)?;
    let seconds = match unit.trim_ascii() {
        b"" | b"ms" => 0.001,
        b"s" => 1.0,
        b"min" => 60.0,
        b"h" => 3600.0,
        _ => return None,
    };
    let number = str::from_utf8(number).ok()?.parse::<f64>().ok()?;
    let timeout = Duration::try_from_secs_f64(number * seconds).ok()?;
    Some(if timeout.is_zero() { Duration::MAX } else { timeout })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_setting_is_never_taken_for_another() {
        let of = |reads: &'static str, timeout: &'static str| {
            Reads::of(|name| Some(if name == READS { reads } else { timeout }.as_bytes()))
        };
        let fresh = |milliseconds| Reads::Fresh(Duration::from_millis(milliseconds));
        assert_eq!(Reads::of(|_| None), fresh(5000));
        assert_eq!(of("", ""), fresh(5000));
        assert_eq!(of(" Eventual", "soon"), Reads::Eventual);
        assert_eq!(
            ["250", "1.5 s", "1min"].map(|text| of("FRESH", text)),
            [250, 1500, 60_000].map(fresh)
        );
        assert_eq!(of("fresh", "0"), Reads::Fresh(Duration::MAX));
        assert_eq!(of("eventaul", ""), Reads::Invalid(READS));
        assert_eq!(
            ["s", "-1", "5 sec", "1.2.3"].map(|text| of("", text)),
            [Reads::Invalid(READ_TIMEOUT); 4]
        );
    }

    #[test]
    fn a_search_that_began_before_a_wait_does_not_end_it() {
        let rounds = Rounds::default();
        let mut search = 0;
        rounds.find_blockers(|| {
            search = rounds.next_search();
            [7]
        });
        assert!(!rounds.is_blocker(7, search));
        rounds.find_blockers(|| [7]);
        assert!(rounds.is_blocker(7, search) && !rounds.is_blocker(8, search));
    }

    #[test]
    fn only_the_first_session_rings_and_none_joins_a_round_that_has_begun() {
        let rounds = Rounds::default();
        assert!(!rounds.is_wanted());
        assert_eq!([rounds.request(), rounds.request()], [(1, true), (1, false)]);
        assert!(rounds.is_wanted());
        rounds.begin(u32::MAX);
        assert_eq!(rounds.request(), (0, false));
        assert!(!is_granted(0, u32::MAX) && is_granted(u32::MAX, 0));
        assert!(rounds.is_wanted());
        rounds.begin(0);
        assert!(!rounds.is_wanted());
        assert_eq!(rounds.request(), (1, true));
    }
}
