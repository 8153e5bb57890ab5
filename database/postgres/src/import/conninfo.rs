//! The libpq connection string of an import's source, with its password kept apart.
//!
//! No error quotes the input: any part of a malformed string may belong to the password.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The accepted parameters, besides `password`.
const KEYS: [&str; 13] = [
    "host",
    "hostaddr",
    "port",
    "user",
    "dbname",
    "connect_timeout",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "sslcrl",
    "channel_binding",
    "gssencmode",
];

/// The values of parameters that are not given.
const DEFAULTS: [(&str, &str); 5] = [
    ("port", "5432"),
    ("user", "postgres"),
    ("dbname", "postgres"),
    ("connect_timeout", "10"),
    // libpq fails if the default, in the home directory of another user, is not accessible.
    ("sslcert", "/nonexistent"),
];

/// How to connect to one server. It is displayed as `user@host:port`.
#[derive(Clone, Deserialize, Serialize)]
pub struct ConnectionString {
    parameters: BTreeMap<String, String>,
    /// It is never stored with the rest. Only a record of version 1 has it.
    #[serde(default, skip_serializing)]
    password: Option<String>,
}

impl ConnectionString {
    /// Parses `key=value` pairs or a `postgresql://` URI. An empty value counts as not given.
    /// `password` applies unless `text` has one.
    ///
    /// # Errors
    /// Says what is wrong, without quoting `text`.
    pub fn parse(text: &str, password: Option<&str>) -> Result<Self, String> {
        let uri = ["postgresql://", "postgres://"].iter().find_map(|it| text.strip_prefix(it));
        let mut parameters: BTreeMap<String, String> =
            uri.map_or_else(|| parse_pairs(text), parse_uri)?.into_iter().collect();
        parameters.retain(|_, value| !value.is_empty());
        let password = password.filter(|it| !it.is_empty()).map(str::to_string);
        let password = parameters.remove("password").or(password);
        if parameters.keys().any(|key| !KEYS.contains(&key.as_str())) {
            return Err(format!("it may set only password, {}", KEYS.join(", ")));
        }
        if parameters.values().chain(&password).any(|it| it.contains(['\0', '\n', '\r'])) {
            return Err("a value has a line break or a NUL".into());
        }
        for (key, value) in DEFAULTS {
            parameters.entry(key.into()).or_insert_with(|| value.into());
        }
        let parsed = Self { parameters, password };
        if parsed.host().is_empty() || parsed.host().contains(',') {
            return Err("it must name exactly one host, as in `host=db.example.com`".into());
        }
        if parsed.port() == 0 {
            return Err("the port is not a number from 1 to 65535".into());
        }
        Ok(parsed)
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.parameters.get(key).map(String::as_str)
    }

    /// Returns the name, address or socket directory that libpq connects to.
    pub(super) fn host(&self) -> &str {
        self.get("hostaddr").or(self.get("host")).unwrap_or_default()
    }

    pub(super) fn port(&self) -> u16 {
        self.get("port").and_then(|port| port.parse().ok()).unwrap_or_default()
    }

    pub(super) fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    pub(super) fn with_password(&self, password: Option<String>) -> Self {
        Self { parameters: self.parameters.clone(), password }
    }

    /// Returns the string for libpq, without the password. `overrides` take precedence.
    pub(super) fn with(&self, overrides: &[(&str, &str)]) -> String {
        let own = self.parameters.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        // A firewall may drop a connection that is silent during a long query.
        let all = own.chain([("application_name", "quorate import"), ("keepalives_idle", "60")]);
        join(all.chain(overrides.iter().copied()))
    }
}

/// Returns the connection string with these `parameters`.
pub(super) fn join<'a>(parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let pair = |(key, value): (&str, &str)| {
        format!("{key}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
    };
    Vec::from_iter(parameters.into_iter().map(pair)).join(" ")
}

impl fmt::Display for ConnectionString {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (user, host, port) = (self.get("user").unwrap_or_default(), self.host(), self.port());
        if host.contains(':') {
            return write!(out, "{user}@[{host}]:{port}");
        }
        write!(out, "{user}@{host}:{port}")
    }
}

impl fmt::Debug for ConnectionString {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

fn parse_pairs(text: &str) -> Result<Vec<(String, String)>, &'static str> {
    let (mut pairs, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (key, after) = rest.split_once('=').ok_or("expected `key=value` pairs or a URI")?;
        let start = after.trim_start();
        let (is_quoted, mut value) = (start.starts_with('\''), String::new());
        let mut letters = start.strip_prefix('\'').unwrap_or(start).chars();
        loop {
            match letters.next() {
                Some('\\') => value.extend(letters.next()),
                Some('\'') if is_quoted => break,
                None if is_quoted => return Err("a quoted value does not end"),
                Some(letter) if is_quoted || !letter.is_whitespace() => value.push(letter),
                Some(_) | None => break,
            }
        }
        // libpq would take the next pair, which may be the password, for this value.
        if !is_quoted && start.len() < after.len() && value.contains('=') {
            return Err("a value is missing. Write an empty one as '', or leave the key out");
        }
        pairs.push((key.trim().to_string(), value));
        rest = letters.as_str().trim_start();
    }
    Ok(pairs)
}

/// Parses what follows the scheme: `[user[:password]@][host][:port][/dbname][?key=value&...]`.
fn parse_uri(text: &str) -> Result<Vec<(String, String)>, &'static str> {
    let (authority, rest) = text.split_at(text.find(['/', '?']).unwrap_or(text.len()));
    if rest.contains('@') {
        return Err("`/`, `?` and `@` in the values of a URI must be percent-encoded");
    }
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (host, port) = match address.strip_prefix('[').and_then(|it| it.split_once(']')) {
        Some((host, port)) => (host, port.strip_prefix(':').unwrap_or(port)),
        None => address.split_once(':').unwrap_or((address, "")),
    };
    let mut pairs = vec![("user", user), ("password", password), ("host", host), ("port", port)];
    pairs.push(("dbname", path.strip_prefix('/').unwrap_or(path)));
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        pairs.push(pair.split_once('=').ok_or("a parameter of the URI has no `=`")?);
    }
    let decoded = pairs.into_iter().map(|(key, value)| Some((key.to_string(), decode(value)?)));
    decoded.collect::<Option<_>>().ok_or("the URI has an invalid percent-encoding")
}

fn decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_password_is_separated_in_both_syntaxes() {
        for (text, shown, password) in [
            ("host=a", "postgres@a:5432", "other"),
            (r"host = a port=6 user='o\'b c' password='s3 \\x'", "o'b c@a:6", r"s3 \x"),
            ("host=a user='' port='' password=", "postgres@a:5432", "other"),
            ("postgres://u:s3%2F@x@[::1]:6/db?sslmode=require", "u@[::1]:6", "s3/@x"),
            ("postgresql://:@/?host=%2Frun&password=s3&user=", "postgres@/run:5432", "s3"),
        ] {
            let parsed = ConnectionString::parse(text, Some("other")).unwrap();
            assert_eq!((parsed.to_string().as_str(), parsed.password()), (shown, Some(password)));
            let written = parsed.with(&[]);
            assert!(!format!("{written} {parsed:?}").contains(password), "{written}");
            let again = parse_pairs(&written).unwrap();
            assert!(parsed.parameters.into_iter().all(|pair| again.contains(&pair)), "{written}");
        }
    }

    #[test]
    fn malformed_strings_are_refused_without_being_quoted() {
        for text in [
            "",
            "s3cret",
            "host=a,b password=s3cret",
            "host=a user= password=s3cret",
            "host=a password=my s3cret=1",
            "host=a password='s3cret",
            "host=a port=s3cret",
            "postgres://u:1/s3cret@a",
            "postgres://u:s3cret%@a",
        ] {
            let error = ConnectionString::parse(text, None).unwrap_err();
            assert!(!error.contains("s3cret"), "{text}: {error}");
        }
    }
}
