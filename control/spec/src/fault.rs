//! The error of the control plane: a code for programs, a cause, and a hint for people.

use std::error::Error;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::exit::ExitReason;

mod causes;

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
    /// What the code that receives it in this process may have to react to.
    #[serde(skip)]
    pub condition: Option<Condition>,
}

/// A cause that some caller handles. Unlike a [`FaultCode`], it is no interface.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Condition {
    /// A node or a writer must exit for this reason.
    Exit(ExitReason),
    /// The reader of an output has exited.
    BrokenPipe,
    /// The volume's epoch history is full.
    HistoryFull,
    /// This process has closed its volume.
    VolumeClosed,
    /// The writer has not answered in time.
    WriterTimedOut,
    /// The archive does not exist.
    NoRepository,
    /// Another region runs an incompatible version.
    OtherRegionVersion,
    /// A request of the admin API was refused with this status.
    Response(u16),
    /// The directory holds something else, so the user has to choose another.
    WrongDirectory,
    /// A repair needs another replacement node from the user.
    WrongReplacement,
    /// A repair has stalled, and can be reverted.
    RepairStalled,
}

/// An error of a library, which `?` turns into a [`Fault`].
pub trait Cause: fmt::Display {
    /// Returns the code of that fault.
    fn code(&self) -> FaultCode {
        FaultCode::Failed
    }

    /// Returns its condition.
    fn condition(&self) -> Option<Condition> {
        None
    }
}

/// Returns a [`Fault`]: `fault!(NotFound, "there is no {name}"; "see {}", command)`. Each part is
/// formatted as by `format!`. Without a hint, that of an error quoted in the message is kept.
#[macro_export]
macro_rules! fault {
    ($code:ident, $($message:expr),+) => {
        $crate::fault::Fault::new(
            $crate::fault::FaultCode::$code,
            &format!($($message),+),
        )
    };
    ($code:ident, $($cause:expr),+; $($hint:expr),+) => {
        $crate::fault::Fault {
            code: $crate::fault::FaultCode::$code,
            cause: format!($($cause),+),
            hint: Some(format!($($hint),+)),
            condition: None,
        }
    };
}

/// Returns from the function with a [`fault!`].
#[macro_export]
macro_rules! bail {
    ($($parts:tt)+) => {
        return Err(::core::convert::From::from($crate::fault!($($parts)+)))
    };
}

impl Fault {
    /// Returns the error of a library as a fault.
    #[must_use]
    pub fn of(error: &impl Cause) -> Self {
        Self { condition: error.condition(), ..Self::new(error.code(), &error.to_string()) }
    }

    /// Returns the fault with this `message`. The errors of libraries have their hints only there.
    #[must_use]
    pub fn new(code: FaultCode, message: &str) -> Self {
        let parts = message.split_once(HINT);
        let cause = parts.map_or(message, |(cause, _)| cause).into();
        Self { code, cause, hint: parts.map(|(_, hint)| hint.into()), condition: None }
    }

    /// Puts the `step` that has failed before the cause, and keeps the code and the hint.
    #[must_use]
    pub fn context(self, step: impl fmt::Display) -> Self {
        Self { cause: format!("{step}: {}", self.cause), condition: None, ..self }
    }

    /// Adds a sentence with the `outcome` of the failed operation after the cause.
    #[must_use]
    pub fn with_outcome(self, outcome: &str) -> Self {
        Self { cause: format!("{}. {outcome}", self.cause), condition: None, ..self }
    }

    /// Returns whether it has this `condition`.
    #[must_use]
    pub fn is(&self, condition: Condition) -> bool {
        self.condition == Some(condition)
    }
}

impl<E: Cause> From<E> for Fault {
    fn from(error: E) -> Self {
        Self::of(&error)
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
