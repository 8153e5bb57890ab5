//! The code and the condition of each library's errors.

use std::error::Error;
use std::io;

use quorate_backup::BackupError;
use quorate_fs::layout::LayoutError;
use quorate_regions::RegionError;
use quorate_runtime::config_file::ConfigFileError;
use quorate_runtime::stall::Stalled;
use quorate_server::driver::NodeError;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::volume::VolumeError;
use quorate_volume::writer::WriterError;

use super::{Cause, Condition, FaultCode};
use crate::cluster::ClusterError;
use crate::exit::ExitReason;

/// Returns the code of the I/O error that has led to `error`, if any has.
fn code_of_source(error: &impl Error) -> FaultCode {
    let mut sources = std::iter::successors(error.source(), |&source| source.source());
    sources.find_map(|source| source.downcast_ref::<io::Error>()).map_or_default(Cause::code)
}

/// Implements [`Cause`] for errors that have no code of their own.
macro_rules! wrappers {
    ($($error:ty),+ $(,)?) => {$(
        impl Cause for $error {
            fn code(&self) -> FaultCode {
                code_of_source(self)
            }
        }
    )+};
}

wrappers!(
    quorate_fs::files::FilesError,
    quorate_fs::mounting::MountError,
    quorate_fs::source::SourceError,
    quorate_postgres::PostgresError,
    quorate_postgres::shutdown::ForcedShutdown,
    quorate_runtime::tls::CredentialsError,
    quorate_volume::changes::ScanError,
    quorate_fs::timeouts::InvalidTimeout,
    quorate_fs::mirror::InvalidMirrorSize,
    quorate_runtime::tls::IssueError,
    quorate_volume::reader::ReaderError,
    rustix::io::Errno,
    serde_json::Error,
    std::num::ParseIntError,
    toml::ser::Error,
);

impl Cause for String {}

impl Cause for &str {}

impl Cause for io::Error {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no code of their own")]
    fn code(&self) -> FaultCode {
        match self.kind() {
            io::ErrorKind::StorageFull => FaultCode::DiskFull,
            io::ErrorKind::InvalidData => FaultCode::Damaged,
            io::ErrorKind::PermissionDenied => FaultCode::Denied,
            _ => code_of_source(self),
        }
    }

    fn condition(&self) -> Option<Condition> {
        (self.kind() == io::ErrorKind::BrokenPipe).then_some(Condition::BrokenPipe)
    }
}

impl Cause for Stalled {
    fn code(&self) -> FaultCode {
        FaultCode::Timeout
    }
}

impl Cause for ConfigFileError {
    fn code(&self) -> FaultCode {
        if let Self::Read { error, .. } = self { error.code() } else { code_of_source(self) }
    }
}

impl Cause for BackupError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no code of their own")]
    fn code(&self) -> FaultCode {
        match self {
            Self::NoPoint(_) => FaultCode::OutOfRange,
            Self::NoRepository(_) => FaultCode::NotFound,
            Self::DiskFull(_) => FaultCode::DiskFull,
            Self::Interrupted => FaultCode::Cancelled,
            _ if self.is_loss() => FaultCode::Damaged,
            _ => code_of_source(self),
        }
    }

    fn condition(&self) -> Option<Condition> {
        matches!(self, Self::NoRepository(_)).then_some(Condition::NoRepository)
    }
}

impl Cause for ClusterError {
    fn code(&self) -> FaultCode {
        if let Self::Migration(fault) = self {
            return fault.code;
        }
        if matches!(self, Self::Live { .. }) { FaultCode::Conflict } else { code_of_source(self) }
    }

    fn condition(&self) -> Option<Condition> {
        let is_taken = matches!(self, Self::Copy { .. } | Self::Live { .. } | Self::Lost { .. });
        is_taken.then_some(Condition::WrongDirectory)
    }
}

impl Cause for LayoutError {
    fn condition(&self) -> Option<Condition> {
        matches!(self, Self::Foreign).then_some(Condition::WrongDirectory)
    }
}

impl Cause for ClientError {
    fn code(&self) -> FaultCode {
        if Client::is_temporary(self) { FaultCode::Unavailable } else { code_of_source(self) }
    }

    fn condition(&self) -> Option<Condition> {
        matches!(self, Self::TimedOut(_)).then_some(Condition::WriterTimedOut)
    }
}

impl Cause for RegionError {
    fn code(&self) -> FaultCode {
        code_of_source(self)
    }

    fn condition(&self) -> Option<Condition> {
        matches!(self, Self::Version).then_some(Condition::OtherRegionVersion)
    }
}

impl Cause for VolumeError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "no caller handles the others")]
    fn condition(&self) -> Option<Condition> {
        match self {
            Self::Overtaken { .. } => Some(Condition::Exit(ExitReason::Fenced)),
            Self::HistoryFull => Some(Condition::HistoryFull),
            Self::Closed => Some(Condition::VolumeClosed),
            _ => None,
        }
    }
}

impl Cause for WriterError {
    fn code(&self) -> FaultCode {
        code_of_source(self)
    }

    fn condition(&self) -> Option<Condition> {
        if let Self::Volume(error) = self {
            return error.condition();
        }
        let is_unavailable = matches!(self, Self::Listen { .. });
        is_unavailable.then_some(Condition::Exit(ExitReason::AddressUnavailable))
    }
}

impl Cause for NodeError {
    fn code(&self) -> FaultCode {
        code_of_source(self)
    }

    fn condition(&self) -> Option<Condition> {
        let reasons = [
            (matches!(self, Self::Listen { .. }), ExitReason::AddressUnavailable),
            (self.needs_replacement(), ExitReason::DiskLost),
            (self.is_disk_full(), ExitReason::DiskFull),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(Condition::Exit(reason)))
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::PathBuf;

    use quorate_core::epoch::VolumeEpoch;
    use quorate_runtime::disk::OpenError;
    use quorate_store::format::HeaderError;
    use quorate_store::store::StoreError;

    use super::*;
    use crate::fault::Fault;

    fn reason(error: &impl Cause) -> ExitReason {
        ExitReason::of(&Fault::of(error))
    }

    #[test]
    fn writer_errors_are_classified_by_type() {
        let fenced = || VolumeError::Overtaken { by: VolumeEpoch::ZERO };
        assert_eq!(reason(&fenced()), ExitReason::Fenced);
        assert_eq!(reason(&WriterError::Volume(fenced())), ExitReason::Fenced);
        assert_eq!(reason(&WriterError::Volume(VolumeError::Closed)), ExitReason::Other);
        let (address, error) = (([127, 0, 0, 1], 1).into(), ErrorKind::AddrInUse.into());
        assert_eq!(reason(&WriterError::Listen { address, error }), ExitReason::AddressUnavailable);
        assert_eq!(reason(&fenced().to_string()), ExitReason::Other);
    }

    #[test]
    fn only_unusable_data_counts_as_a_lost_disk() {
        let open = |error| reason(&NodeError::Open { directory: PathBuf::new(), error });
        assert_eq!(open(OpenError::Header(HeaderError::Corrupt)), ExitReason::DiskLost);
        assert_eq!(open(OpenError::NotesLost), ExitReason::DiskLost);
        assert_eq!(open(OpenError::Store(StoreError::Gone)), ExitReason::DiskLost);
        assert_eq!(open(OpenError::Header(HeaderError::NotALog)), ExitReason::Other);
        assert_eq!(open(OpenError::Store(StoreError::OtherLog)), ExitReason::Other);
        assert_eq!(open(OpenError::Io(ErrorKind::StorageFull.into())), ExitReason::DiskFull);
        assert_eq!(reason(&NodeError::Founded { path: PathBuf::new() }), ExitReason::DiskLost);
    }
}
