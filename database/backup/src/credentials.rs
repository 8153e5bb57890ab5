//! Finds the access key of a bucket.

use std::path::Path;
use std::{env, io};

use quorate_runtime::user_file::{self, SECRET_BYTES_MAX};

use crate::settings::BackupSettings;
use crate::{BackupError, Result};

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

/// The columns of the CSV file that AWS's console downloads, and the names that they stand for.
const COLUMNS: [(&str, &str); 2] = [("Access key ID", KEY_ID), ("Secret access key", SECRET)];

/// An access key. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, PartialEq)]
pub(crate) struct AccessKey {
    pub(crate) id: String,
    pub(crate) secret: String,
    pub(crate) token: Option<String>,
}

impl AccessKey {
    /// Returns the key in the file of `settings`, or else in the environment. Returns `None` only
    /// if the metadata service may be used.
    pub(crate) fn find(settings: &BackupSettings) -> Result<Option<Self>> {
        if let Some(path) = &settings.credentials_file {
            let text =
                user_file::decode(&read_secret(path)?).map_err(|it| unreadable(path, &it))?;
            return Self::parse(&text)
                .map(Some)
                .map_err(|problem| BackupError::Settings(format!("{} {problem}", path.display())));
        }
        let key = Self::collect(|name| env::var(name).ok())
            .map_err(|problem| BackupError::Settings(format!("the environment {problem}")))?;
        if key.is_none() && !settings.instance_credentials {
            return Err(BackupError::Settings(format!(
                "there are no credentials for {}. Hint: set {KEY_ID} and {SECRET}, name a \
                 credentials file, or enable instance credentials",
                settings.url
            )));
        }
        Ok(key)
    }

    /// Parses an environment file, AWS's `credentials`, or the CSV file of AWS's console.
    fn parse(text: &str) -> std::result::Result<Self, String> {
        let pairs = Vec::from_iter(text.lines().filter_map(assignment).chain(cells(text)));
        if pairs.iter().filter(|(name, _)| name == KEY_ID).count() > 1 {
            return Err("has several access keys. Hint: keep only the one for the backup".into());
        }
        let value = |wanted: &str| {
            pairs.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone())
        };
        Self::collect(value)?.ok_or_else(|| {
            format!("must set {KEY_ID} and {SECRET}, or be the CSV file of AWS's console")
        })
    }

    /// Returns the key, or `None` if its ID or its secret is not set.
    fn collect(
        value: impl Fn(&str) -> Option<String>,
    ) -> std::result::Result<Option<Self>, String> {
        let value = |name| match value(name).as_deref().map(str::trim) {
            None | Some("") => Ok(None),
            Some(text) if text.bytes().all(|it| it.is_ascii_graphic()) => Ok(Some(text.into())),
            // It cannot be sent in a header.
            Some(_) => Err(format!("has a space or a character outside ASCII in {name}")),
        };
        let token = value(TOKEN)?;
        Ok(value(KEY_ID)?.zip(value(SECRET)?).map(|(id, secret)| Self { id, secret, token }))
    }
}

/// Parses `NAME=VALUE`. A value is literal, and a comment follows it only after whitespace.
fn assignment(line: &str) -> Option<(String, String)> {
    let (name, value) = line.trim().trim_start_matches("export ").split_once('=')?;
    let value = match value.trim().split_once(char::is_whitespace) {
        Some((value, rest)) if rest.trim_start().starts_with(['#', ';']) => value,
        _ => value.trim(),
    };
    Some((name.trim().to_ascii_uppercase(), value.trim_matches(['"', '\'']).into()))
}

/// Returns the values in the [`COLUMNS`] of CSV text.
fn cells(text: &str) -> Vec<(String, String)> {
    let mut reader = csv::Reader::from_reader(text.as_bytes());
    let headers = reader.headers().cloned().unwrap_or_default();
    let named = |(header, value): (&str, &str)| {
        let (_, name) = COLUMNS.iter().find(|it| it.0.eq_ignore_ascii_case(header.trim()))?;
        (!value.is_empty()).then(|| (name.to_string(), value.to_string()))
    };
    let rows = reader.into_records().flatten();
    rows.flat_map(|row| Vec::from_iter(headers.iter().zip(&row).filter_map(named))).collect()
}

/// Reads a file with a key.
pub(crate) fn read_secret(path: &Path) -> Result<Vec<u8>> {
    user_file::read_bytes(path, SECRET_BYTES_MAX).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, error: &io::Error) -> BackupError {
    BackupError::Settings(format!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_from_the_usual_formats() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/#b=\n",
            "export AWS_ACCESS_KEY_ID=\"id\" # a\r\nexport AWS_SECRET_ACCESS_KEY='a/#b='\r\n",
            "[default]\n# a = b\naws_access_key_id = id\t; a\naws_secret_access_key = a/#b= #b c",
            "Access key ID,Secret access key\r\nid,a/#b=\r\n,\r\n",
            "User name,Password,Access key ID,Secret access key\nme,\"x,y\",id,\"a/#b=\"",
        ] {
            let key = AccessKey::parse(text).map(|key| (key.id, key.secret));
            assert_eq!(key, Ok(("id".into(), "a/#b=".into())), "{text}");
        }
        let one = "aws_access_key_id=a\naws_secret_access_key=b\n";
        for (text, cause) in [
            ("", "must set"),
            ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=\n", "must set"),
            (&one.repeat(2), "several"),
            ("Access key ID,Secret access key\na,b\nc,d", "several"),
            (&format!("{one}aws_session_token=c d"), "space"),
        ] {
            assert!(AccessKey::parse(text).is_err_and(|it| it.contains(cause)), "{text}");
        }
    }
}
