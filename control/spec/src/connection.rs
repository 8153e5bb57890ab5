//! Connection strings with which a client soon notices that its machine is lost.

use std::path::PathBuf;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_postgres::USER;

/// The characters that are escaped in a URL.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'/');

/// libpq gives a silent machine up after 4 s, also while it connects. No statement is cut short,
/// because the server's kernel answers.
const LIBPQ: [&str; 4] =
    ["connect_timeout=10", "tcp_user_timeout=4000", "keepalives_idle=1", "keepalives_interval=1"];

/// Where and as whom a client connects.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The names or addresses of the endpoints' machines.
    pub hosts: Vec<String>,
    /// The port of the endpoint.
    pub port: u16,
    /// The role.
    pub user: String,
    /// The database, unless it has the role's name.
    pub database: Option<String>,
    /// The file of the authority of the endpoints' certificate.
    pub authority: PathBuf,
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Quotes a value of a libpq string, if necessary.
fn quote(value: &str) -> String {
    let is_plain = |own: char| own.is_ascii_alphanumeric() || "-._/".contains(own);
    match !value.is_empty() && value.chars().all(is_plain) {
        true => value.into(),
        false => format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'")),
    }
}

impl Connection {
    /// Returns the superuser's connection.
    #[must_use]
    pub fn new(hosts: Vec<String>, port: u16, authority: PathBuf) -> Self {
        let authority = std::path::absolute(&authority).unwrap_or(authority);
        Self { hosts, port, user: USER.into(), database: None, authority }
    }

    /// Returns the keyword form of libpq.
    #[must_use]
    pub fn libpq(&self) -> String {
        let database = self.database.iter().map(|name| format!(" dbname={}", quote(name)));
        format!(
            "host={} port={} user={}{} {} sslmode=verify-full sslrootcert={}",
            self.hosts.join(","),
            self.port,
            quote(&self.user),
            String::from_iter(database),
            LIBPQ.join(" "),
            quote(&self.authority.to_string_lossy())
        )
    }

    /// Returns the URL form of libpq.
    #[must_use]
    pub fn uri(&self) -> String {
        self.url(&self.hosts, &LIBPQ.join("&"))
    }

    /// Returns a URL for pgJDBC. It has no TCP timeout, so it limits the wait for each response.
    /// Java waits as long again when it closes the TLS connection.
    #[must_use]
    pub fn jdbc(&self) -> String {
        let parameters = format!("user={}&connectTimeout=1&socketTimeout=4", encode(&self.user));
        format!("jdbc:postgresql://{}", self.location(&self.hosts, &parameters))
    }

    /// Returns a URL for pgx, which would send libpq's TCP options to the server.
    #[must_use]
    pub fn pgx(&self) -> String {
        self.url(&self.hosts, "connect_timeout=2")
    }

    /// Returns a URL for each host: node-postgres takes only one, and has no TCP timeout either.
    #[must_use]
    pub fn node(&self) -> Vec<String> {
        self.hosts.chunks(1).map(|host| self.url(host, "query_timeout=6000")).collect()
    }

    fn url(&self, hosts: &[String], parameters: &str) -> String {
        let user = encode(&self.user).replace('/', "%2F");
        format!("postgresql://{user}@{}", self.location(hosts, parameters))
    }

    fn location(&self, hosts: &[String], parameters: &str) -> String {
        let address = |host: &String| match host.contains(':') {
            true => format!("[{host}]:{}", self.port),
            false => format!("{host}:{}", self.port),
        };
        format!(
            "{}/{}?{parameters}&sslmode=verify-full&sslrootcert={}",
            Vec::from_iter(hosts.iter().map(address)).join(","),
            encode(self.database.as_ref().unwrap_or(&self.user)).replace('/', "%2F"),
            encode(&self.authority.to_string_lossy())
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text() {
        let connection = Connection {
            user: "o'neil@x".into(),
            database: Some("a b/c?sslmode=disable".into()),
            ..Connection::new(vec!["db1".into(), "::1".into()], 5433, "/a&b/ca.pem".into())
        };
        let libpq = connection.libpq();
        assert!(libpq.contains(r"user='o\'neil@x' dbname='a b/c?sslmode=disable' "), "{libpq}");
        assert_eq!(
            connection.pgx(),
            "postgresql://o%27neil%40x@db1:5433,[::1]:5433/a%20b%2Fc%3Fsslmode%3Ddisable\
             ?connect_timeout=2&sslmode=verify-full&sslrootcert=/a%26b/ca.pem"
        );
    }
}
