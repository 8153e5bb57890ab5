//! Decides how large a mirror may be. Storage nodes and the backtrack history may share its disk,
//! and both take precedence.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use parking_lot::Mutex;

use super::CHUNK_BYTES;

/// The environment variable that lowers the limit.
const VARIABLE: &str = "QUORATE_MIRROR_SIZE";

/// The largest mirror.
const BYTES_MAX: u64 = 4 << 40;

/// A mirror leaves this much of its disk free, or a fifth if that is less. That is twice the
/// history's reserve, so the mirror is gone before the history is shortened.
const RESERVE_BYTES: u64 = 8 << 30;

/// After so many checks in a row that have found errors, the mirror is suspended for so many.
const FAILED_CHECKS_MAX: u32 = 3;
const SUSPENDED_CHECKS: u32 = 60;

/// The variable does not hold a size.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid {VARIABLE}={0:?}: expected a size, such as 20GB, or 0")]
pub struct InvalidMirrorSize(String);

fn configured() -> Result<Option<u64>, InvalidMirrorSize> {
    let value = std::env::var_os(VARIABLE).filter(|value| !value.is_empty());
    let parse = |text: &str| match text.trim() {
        "0" => Ok(0),
        size => quorate_runtime::size::parse(size).ok_or_else(|| InvalidMirrorSize(text.into())),
    };
    value.map(|value| parse(&value.to_string_lossy())).transpose()
}

/// Checks the environment variable `QUORATE_MIRROR_SIZE`.
///
/// # Errors
/// [`InvalidMirrorSize`] has its value.
pub fn check_size() -> Result<(), InvalidMirrorSize> {
    configured().map(drop)
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
struct DiskSpace {
    total: u64,
    free: u64,
    /// What the mirror takes.
    own: u64,
}

impl DiskSpace {
    fn of(file: &File) -> io::Result<Self> {
        let disk = rustix::fs::fstatvfs(file)?;
        let [total, free] =
            [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Ok(Self { total, free, own: file.metadata()?.blocks() * 512 })
    }

    /// Returns the size at which a mirror leaves as much free beside the reserve as it takes.
    /// Several mirrors on one disk thus approach equal shares, without knowing of each other.
    fn share(self) -> u64 {
        (self.own + self.free).saturating_sub(self.reserve()) / 2
    }

    fn reserve(self) -> u64 {
        RESERVE_BYTES.min(self.total / 5)
    }
}

/// Returns whether a mirror's `file` takes space that the reserve lacks.
pub(super) fn is_in_the_way(file: &File) -> io::Result<bool> {
    DiskSpace::of(file).map(|disk| disk.own > 0 && disk.free < disk.reserve())
}

#[derive(Debug)]
pub(super) struct Budget {
    /// The mirror's file, unless that is not on a disk.
    file: Option<File>,
    bytes_max: u64,
    /// The number of checks since the errors began.
    failed_checks: Mutex<u32>,
}

impl Budget {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let third = DiskSpace::of(file)?.total / 3;
        let bytes_max = configured().map_err(io::Error::other)?.unwrap_or(third).min(BYTES_MAX);
        Ok(Self { file: Some(file.try_clone()?), ..Self::fixed(bytes_max) })
    }

    pub(super) const fn fixed(bytes_max: u64) -> Self {
        Self { file: None, bytes_max, failed_checks: Mutex::new(0) }
    }

    /// Returns the most chunks that the mirror can ever have.
    pub(super) fn chunks_max(&self) -> usize {
        chunks(self.bytes_max)
    }

    /// Returns the most chunks that it may have now, after so many `errors` since the last call.
    pub(super) fn chunks(&self, errors: u64) -> usize {
        let mut failed = self.failed_checks.lock();
        let is_suspended =
            (FAILED_CHECKS_MAX..FAILED_CHECKS_MAX + SUSPENDED_CHECKS).contains(&failed);
        *failed = if is_suspended || (errors > 0 && *failed < FAILED_CHECKS_MAX) {
            *failed + 1
        } else {
            0
        };
        if *failed == FAILED_CHECKS_MAX {
            tracing::warn!(errors, "the mirror's disk fails; reading from the nodes for a minute");
        }
        let share = self.file.as_ref().map(|file| DiskSpace::of(file).map_or(0, DiskSpace::share));
        if *failed >= FAILED_CHECKS_MAX {
            return 0;
        }
        chunks(share.unwrap_or(u64::MAX).min(self.bytes_max))
    }
}

fn chunks(bytes: u64) -> usize {
    usize::try_from(bytes / CHUNK_BYTES).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn a_mirror_is_gone_before_the_disk_is_nearly_full() {
        let share =
            |free, own| DiskSpace { total: 100 * GIB, free: free * GIB, own: own * GIB }.share();
        assert_eq!(
            [share(48, 0), share(28, 20), share(10, 20), share(4, 4)].map(|it| it / GIB),
            [20, 20, 11, 0]
        );
    }

    #[test]
    fn repeated_errors_suspend_the_mirror_for_a_while() {
        let budget = Budget::fixed(GIB);
        let limits = |errors: &[u64]| Vec::from_iter(errors.iter().map(|it| budget.chunks(*it)));
        assert_eq!(limits(&[9, 9, 0, 9, 9, 9]), [1024, 1024, 1024, 1024, 1024, 0]);
        assert_eq!(limits(&[0; 60]), [0; 60]);
        assert_eq!(limits(&[0]), [1024]);
    }
}
