//! The `psql` command line for interactive sessions.

use std::process::Command;

use crate::USER;

/// The `PG*` variables that are passed on. None of them selects the server.
const SESSION_VARIABLES: [&str; 10] = [
    "PGAPPNAME",
    "PGCLIENTENCODING",
    "PGCONNECT_TIMEOUT",
    "PGDATABASE",
    "PGDATESTYLE",
    "PGOPTIONS",
    "PGSERVICEFILE",
    "PGSYSCONFDIR",
    "PGTZ",
    "PG_COLOR",
];

/// The options of psql that take a value.
const OPTIONS: [(char, &str); 14] = [
    ('c', "command"),
    ('d', "dbname"),
    ('f', "file"),
    ('F', "field-separator"),
    ('h', "host"),
    ('L', "log-file"),
    ('o', "output"),
    ('p', "port"),
    ('P', "pset"),
    ('R', "record-separator"),
    ('T', "table-attr"),
    ('U', "username"),
    ('v', "set"),
    ('v', "variable"),
];

/// Returns a `psql` command that connects to the endpoint at `host` and `port` as the superuser.
#[must_use]
pub fn command(host: &str, port: u16, password: &str) -> Command {
    let mut psql = Command::new("psql");
    // Others, such as PGSERVICE and PGHOSTADDR, take precedence over the address set here.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("PG") && !SESSION_VARIABLES.contains(&&*text) {
            psql.env_remove(name);
        }
    }
    psql.env("PGHOST", host).env("PGPORT", port.to_string());
    psql.env("PGUSER", USER).env("PGPASSWORD", password);
    psql
}

/// Makes the session of `psql` start with a `setting` whose value is this `name`.
pub fn set(psql: &mut Command, setting: &str, name: &str) -> Result<(), String> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return Err(format!("invalid name {name:?}: expected letters, digits and `-`"));
    }
    let mut options = std::env::var_os("PGOPTIONS").unwrap_or_default();
    options.push(format!(" -c {setting}={name}"));
    psql.env("PGOPTIONS", options);
    Ok(())
}

/// Returns whether these arguments of psql choose a server, and so override that of [`command`].
#[must_use]
pub fn chooses_server(arguments: &[String]) -> bool {
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        // psql accepts abbreviations of its long options.
        let option = if let Some(long) = argument.strip_prefix("--") {
            let (name, value) = long.split_once('=').unwrap_or((long, ""));
            let mut known = OPTIONS.iter().filter(|_| !name.is_empty());
            known.find(|(_, full)| full.starts_with(name)).map(|(letter, _)| (*letter, value))
        } else if let Some(letters) = argument.strip_prefix('-') {
            let takes_value = |letter| OPTIONS.iter().any(|(known, _)| *known == letter);
            let first = letters.char_indices().find(|(_, letter)| takes_value(*letter));
            first.map(|(index, letter)| (letter, letters.get(index + 1..).unwrap_or_default()))
        } else {
            Some(('d', argument))
        };
        let Some((letter, attached)) = option else { continue };
        let value = if attached.is_empty() { arguments.next().unwrap_or("") } else { attached };
        if matches!(letter, 'h' | 'p') || (letter == 'd' && names_server(value)) {
            return true;
        }
    }
    false
}

/// Returns whether a database's name is a URI, or a connection string with a server.
fn names_server(database: &str) -> bool {
    let mut keys = database.rsplit('=').skip(1).filter_map(|it| it.split_whitespace().next_back());
    database.contains("://")
        || keys.any(|key| ["host", "hostaddr", "port", "service"].contains(&key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_that_choose_a_server_are_recognized() {
        let chooses = |line: &str| chooses_server(&Vec::from_iter(line.split('|').map(Into::into)));
        for line in [
            "-p|5432",
            "-Xqhdb",
            "-c|select 1|--port=1",
            "--ho|db",
            "-d|dbname=shop port = 1",
            "--dbname=service=live",
            "postgresql://db/shop",
        ] {
            assert!(chooses(line), "{line}");
        }
        for line in ["-qAtX|shop", "-c|-p", "-Xc|update t set port=1", "-vhost=a", "-d|dbname=port"]
        {
            assert!(!chooses(line), "{line}");
        }
    }
}
