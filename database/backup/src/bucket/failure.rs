//! Classifies the failure of a request.

use std::error::Error;
use std::time::Duration;

use crate::BackupError;
use crate::credentials::AccessKey;
use crate::settings::Location;

/// The most characters of a server's error that are shown.
const TEXT_CHARS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Cause {
    /// The server asks for a later attempt.
    Busy,
    /// There is no response.
    Unreachable,
    /// There is no progress.
    Stalled,
    Denied,
    /// The server or the file system does not accept this request.
    Refused,
    Exists,
    NotFound,
    /// A 404 without S3's `NoSuchKey`, as from a proxy whose backend is down.
    Unrouted,
    NoBucket,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) cause: Cause,
    code: Option<String>,
    text: String,
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error::{
            AlreadyExists, Generic, NotFound, PermissionDenied, Unauthenticated,
        };
        let response = root_cause(&error);
        let element = |name: &str| response.split_once(name)?.1.split('<').next();
        let code = element("<Code>");
        // The library exposes the status only as text.
        let status = element("status code: ").and_then(|rest| rest.get(..3)?.parse::<u16>().ok());
        let cause = match (&error, code, status) {
            (PermissionDenied { .. } | Unauthenticated { .. }, ..)
            | (_, Some("AccessDenied" | "InvalidAccessKeyId" | "ExpiredToken"), _) => Cause::Denied,
            (_, Some("NoSuchBucket"), _) => Cause::NoBucket,
            (NotFound { .. }, Some("NoSuchKey"), _) => Cause::NotFound,
            (.., Some(404)) => Cause::Unrouted,
            // A directory has no status.
            (NotFound { .. }, ..) => Cause::NotFound,
            (AlreadyExists { .. }, ..) => Cause::Exists,
            (_, Some("RequestTimeout"), _) | (.., Some(408 | 429 | 500 | 502..=504)) => Cause::Busy,
            (Generic { store, .. }, _, None) if *store != "LocalFileSystem" => Cause::Unreachable,
            _ => Cause::Refused,
        };
        // The other elements may quote the request, with the access key and the session token.
        let text = match (code, element("<Message>").filter(|message| !message.is_empty())) {
            (Some(code), Some(message)) => format!("{code}: {message}"),
            _ => code.or_else(|| response.split('<').next()).unwrap_or_default().into(),
        };
        Self { cause, code: code.map(String::from), text }
    }
}

impl Failure {
    pub(super) fn stalled(timeout: Duration) -> Self {
        let text = format!("the request timed out after {} s without progress", timeout.as_secs());
        Self { cause: Cause::Stalled, code: None, text }
    }

    pub(super) fn may_want_checksum(&self) -> bool {
        matches!(self.code.as_deref(), Some("InvalidRequest" | "MissingContentMD5"))
    }

    /// Returns the error of a request for the object `name`, which was signed with `key`.
    pub(super) fn describe(
        self,
        location: &Location,
        name: &str,
        key: Option<&AccessKey>,
    ) -> BackupError {
        let secrets =
            key.iter().flat_map(|key| [&key.secret, &key.id].into_iter().chain(&key.token));
        // A short key would also match ordinary words.
        let secrets = secrets.filter(|secret| secret.len() >= 8);
        let text = secrets.fold(self.text, |text, secret| text.replace(secret, "..."));
        let letters = text.trim().trim_end_matches('.').chars();
        let cause = letters.filter(|letter| !letter.is_control()).take(TEXT_CHARS_MAX).collect();
        let location = location.to_string();
        match self.cause {
            Cause::Denied => BackupError::Denied { location, cause },
            Cause::NoBucket => {
                BackupError::Settings(format!("the bucket of {location} does not exist"))
            }
            Cause::NotFound => BackupError::Missing(format!("object {name}")),
            Cause::Busy
            | Cause::Unreachable
            | Cause::Unrouted
            | Cause::Stalled
            | Cause::Refused
            | Cause::Exists => BackupError::Unavailable { location, cause },
        }
    }
}

pub(super) fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
