//! What only a running server can tell about a new configuration.

use std::time::Duration;

use postgres_protocol::escape::escape_literal;

use crate::sql::{Session, after};
use crate::{PostgresError, ServerAddress};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns why the `primary` must not get this `value` for the setting `name`, if so. A start and a
/// reload accept the name of an object or of a standby that does not exist.
///
/// # Errors
/// It does not respond.
pub fn objection(
    primary: &ServerAddress,
    name: &str,
    value: &str,
) -> Result<Option<String>, PostgresError> {
    let is_over = &after(TIMEOUT);
    let session = Session::connect(primary, is_over)?;
    if name == "synchronous_standby_names" {
        let query = "select to_json(array(select application_name from pg_stat_replication))";
        return Ok(lack_of_standbys(value, &session.json::<Vec<String>>(query, is_over)?));
    }
    let query = format!(
        "select pg_catalog.set_config(name, {}, true) from pg_settings
         where lower(name) = {} and context in ('user', 'superuser')",
        escape_literal(value),
        escape_literal(name)
    );
    match session.ask(&query, is_over) {
        Err(error) => error.server_message().map(|message| Some(message.into())).ok_or(error),
        Ok(_) => Ok(None),
    }
}

/// Returns why the `connected` standbys do not satisfy a `synchronous_standby_names`, if so.
fn lack_of_standbys(value: &str, connected: &[String]) -> Option<String> {
    let counted = value.trim().strip_suffix(')').and_then(|rest| {
        let (method, list) = rest.split_once('(')?;
        Some((method.split_whitespace().last()?.parse().ok()?, list))
    });
    let (needed, list) = counted.unwrap_or((usize::from(!value.trim().is_empty()), value));
    let is_listed = |standby: &&String| {
        let mut names = list.split(',').map(|name| name.trim().trim_matches('"'));
        names.any(|name| name == "*" || name.eq_ignore_ascii_case(standby))
    };
    let present = connected.iter().filter(is_listed).count();
    (present < needed).then(|| {
        format!(
            "commits would wait for {needed} of those standbys, and {present} are connected. The \
             primary has {connected:?}"
        )
    })
}

/// Returns the digests of the rules and of the user name maps of `server`, with included files.
///
/// # Errors
/// It does not respond.
pub fn access_digests(server: &ServerAddress) -> Result<[String; 2], PostgresError> {
    let is_over = &after(TIMEOUT);
    let query = "select json_build_array(
        md5(array(select (type, database, user_name, address, netmask, auth_method, options)
            from pg_hba_file_rules)::text),
        md5(array(select (map_name, sys_name, pg_username) from pg_ident_file_mappings)::text))";
    Session::connect(server, is_over)?.json(query, is_over)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_needs_as_many_standbys_as_the_setting_names() {
        let connected = ["reader1", "far-away"].map(String::from);
        let is_met = |value: &&str| lack_of_standbys(value, &connected).is_none();
        let met = ["", "*", "a, READER1", "ANY 2 (reader1, \"far-away\")", "1(a,reader1)"];
        assert!(met.iter().all(is_met));
        assert!(!["reeder1", "FIRST 2 (reader1, a)", "3 (*)"].iter().any(is_met));
    }
}
