//! The error of an operation: a code for programs, a cause, and a hint for people.

use std::error::Error;
use std::{fmt, io};

use quorate_backup::BackupError;
use quorate_runtime::config_file::ConfigFileError;
use quorate_runtime::stall::Stalled;
use serde::{Deserialize, Serialize};

use crate::cluster::ClusterError;

/// What precedes the hint in a message.
const HINT: &str = ". Hint: ";

/// The kind of a [`Fault`]. The names are a stable interface, and more may be added.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultCode {
    /// An argument or a setting is wrong.
    Invalid,
    /// A certificate or a permission is missing.
    Denied,
    /// There is no such machine, node, replica or region.
    NotFound,
    /// The restore point or snapshot is not among those that are kept.
    OutOfRange,
    /// The cluster or its database is not running.
    Stopped,
    /// Another operation or process is in the way.
    Conflict,
    /// The state or the configuration of the cluster does not allow it.
    Refused,
    /// A process, a machine or a quorum does not respond.
    Unavailable,
    /// There is no room on a disk.
    DiskFull,
    /// Stored data or a state file is damaged.
    Damaged,
    /// A step has made no progress for too long.
    Timeout,
    /// A client has cancelled the operation.
    Cancelled,
    /// The supervisor that ran the operation was lost, and its outcome is unknown.
    Interrupted,
    /// The operation has not taken effect: its supervisor was lost, or it could not finish.
    RolledBack,
    /// Anything else.
    #[default]
    #[serde(other)]
    Failed,
}

/// A failed or refused operation.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Fault {
    /// Its kind.
    pub code: FaultCode,
    /// What went wrong.
    pub cause: String,
    /// What to do about it.
    pub hint: Option<String>,
}

/// Returns a [`Fault`]: `fault!(NotFound, "there is no {name}"; "see {}", command)`. Each part is
/// formatted as by `format!`. Without a hint, that of an error quoted in the message is kept.
#[macro_export]
macro_rules! fault {
    ($code:ident, $($message:expr),+) => {
        $crate::fault::Fault::parse(
            $crate::fault::FaultCode::$code,
            &format!($($message),+),
        )
    };
    ($code:ident, $($cause:expr),+; $($hint:expr),+) => {
        $crate::fault::Fault {
            code: $crate::fault::FaultCode::$code,
            cause: format!($($cause),+),
            hint: Some(format!($($hint),+)),
        }
    };
}

/// Returns from the function with a [`fault!`].
#[macro_export]
macro_rules! bail {
    ($($parts:tt)+) => {
        return Err($crate::fault!($($parts)+).into())
    };
}

impl Fault {
    /// Returns any error as a fault.
    #[must_use]
    pub fn of(error: &(dyn Error + 'static)) -> Self {
        if let Some(own) = error.downcast_ref::<Self>() {
            return own.clone();
        }
        let mut causes = std::iter::successors(Some(error), |&error| error.source());
        Self::parse(causes.find_map(classify).unwrap_or_default(), &error.to_string())
    }

    /// Returns the fault with this `message`. The errors of libraries have their hints only there.
    #[must_use]
    pub fn parse(code: FaultCode, message: &str) -> Self {
        let parts = message.split_once(HINT);
        let cause = parts.map_or(message, |(cause, _)| cause).into();
        Self { code, cause, hint: parts.map(|(_, hint)| hint.into()) }
    }

    /// Puts the `step` that has failed before the cause, and keeps the code and the hint.
    #[must_use]
    pub fn context(self, step: impl fmt::Display) -> Self {
        Self { cause: format!("{step}: {}", self.cause), ..self }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others have no code of their own")]
fn classify(error: &(dyn Error + 'static)) -> Option<FaultCode> {
    if let Some(error) = error.downcast_ref::<BackupError>() {
        return match error {
            BackupError::NoPoint(_) => Some(FaultCode::OutOfRange),
            BackupError::NoRepository(_) => Some(FaultCode::NotFound),
            BackupError::DiskFull(_) => Some(FaultCode::DiskFull),
            BackupError::Interrupted => Some(FaultCode::Cancelled),
            _ => error.is_loss().then_some(FaultCode::Damaged),
        };
    }
    if let Some(ConfigFileError::Read { error, .. }) = error.downcast_ref() {
        return classify(error);
    }
    match (error.downcast_ref(), error.downcast_ref().map(io::Error::kind)) {
        (Some(ClusterError::Live { .. }), _) => Some(FaultCode::Conflict),
        (_, Some(io::ErrorKind::StorageFull)) => Some(FaultCode::DiskFull),
        (_, Some(io::ErrorKind::InvalidData)) => Some(FaultCode::Damaged),
        (_, Some(io::ErrorKind::PermissionDenied)) => Some(FaultCode::Denied),
        _ => error.is::<Stalled>().then_some(FaultCode::Timeout),
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.cause)?;
        self.hint.iter().try_for_each(|hint| write!(out, "{HINT}{hint}"))
    }
}

impl Error for Fault {}

/// For errors that are only shown.
impl From<Fault> for String {
    fn from(fault: Fault) -> Self {
        fault.to_string()
    }
}
