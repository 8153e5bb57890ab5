//! The error that every route returns.

use quorate_runtime::redaction::redact;
use quorate_spec::fault::{Cause, Condition, Fault, FaultCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kind of an error.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The request is malformed.
    Invalid,
    /// The certificate is missing, untrusted, or for another role or volume.
    Denied,
    /// There is no such route or operation.
    NotFound,
    /// The route does not have this method.
    MethodNotAllowed,
    /// The request did not arrive in time.
    Timeout,
    /// The request contradicts an earlier one.
    Conflict,
    /// The request exceeds the size limit.
    TooLarge,
    /// The request was attempted, and failed.
    Failed,
    /// A machine or a quorum does not respond. The same request may succeed later.
    Unavailable,
}

impl ErrorCode {
    /// Returns the HTTP status code.
    #[must_use]
    pub const fn status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::Denied => 403,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::Timeout => 408,
            Self::Conflict => 409,
            Self::TooLarge => 413,
            Self::Failed => 500,
            Self::Unavailable => 503,
        }
    }

    /// Returns an error of this kind, without the secrets that `message` may quote.
    pub fn error(self, message: impl ToString) -> ApiError {
        ApiError { code: self, error: redact(&message.to_string()) }
    }
}

/// A refused or failed request.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize, thiserror::Error)]
#[error("{error}")]
pub struct ApiError {
    /// Its kind.
    pub code: ErrorCode,
    /// A message for people.
    pub error: String,
}

impl Cause for ApiError {
    fn code(&self) -> FaultCode {
        match self.code {
            ErrorCode::Invalid => FaultCode::Invalid,
            ErrorCode::Denied => FaultCode::Denied,
            ErrorCode::NotFound => FaultCode::NotFound,
            ErrorCode::Timeout => FaultCode::Timeout,
            ErrorCode::Conflict => FaultCode::Conflict,
            ErrorCode::Unavailable => FaultCode::Unavailable,
            ErrorCode::MethodNotAllowed | ErrorCode::TooLarge | ErrorCode::Failed => {
                FaultCode::Failed
            }
        }
    }

    fn condition(&self) -> Option<Condition> {
        Some(Condition::Response(self.code.status()))
    }
}

/// A refusal keeps its status. Any other fault means that the request was attempted.
impl From<Fault> for ApiError {
    fn from(fault: Fault) -> Self {
        use ErrorCode::{
            Conflict, Denied, Invalid, MethodNotAllowed, NotFound, Timeout, TooLarge, Unavailable,
        };
        let refusals =
            [Invalid, Denied, NotFound, MethodNotAllowed, Timeout, Conflict, TooLarge, Unavailable];
        let own = refusals.into_iter().find(|code| fault.is(Condition::Response(code.status())));
        own.unwrap_or(ErrorCode::Failed).error(fault)
    }
}
