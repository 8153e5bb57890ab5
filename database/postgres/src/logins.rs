//! Who may log in to a server, for comparing two of its states.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use postgres_protocol::escape::escape_literal;
use serde::Deserialize;

use crate::configuration::vetting;
use crate::sql::{Session, after};
use crate::{PostgresError, ServerAddress, USER};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The most roles that are named.
const NAMES_MAX: usize = 20;

const QUERY: &str = "select json_build_object(
    'roles', (select json_object_agg(rolname, rolpassword) from pg_authid where rolcanlogin),
    'attributes', (select json_object_agg(rolname, concat(rolsuper, rolcreaterole, rolcreatedb,
        rolreplication, rolbypassrls, rolinherit, rolconnlimit, rolvaliduntil,
        array(select to_jsonb(m) - 'oid' from pg_auth_members m where member = own.oid
            order by roleid, grantor))) from pg_authid own),
    'settings', (select coalesce(json_object_agg(lower(name), setting order by seqno), '{}')
        from pg_file_settings where name is not null and sourcefile !~ '/quorate-[^/]*$'))";

/// The passwords and the access rules of a server. It has no `Debug`, because of the verifiers.
#[derive(Deserialize)]
pub struct Logins {
    /// The password verifier of each role that may log in.
    roles: BTreeMap<String, Option<String>>,
    /// What else each role may do.
    attributes: BTreeMap<String, String>,
    /// The values in the configuration files.
    settings: BTreeMap<String, Option<String>>,
    /// The digests of the rules and of the maps.
    #[serde(skip)]
    access: [String; 2],
}

impl Logins {
    /// Asks `server`.
    ///
    /// # Errors
    /// It does not answer in time.
    pub fn of(server: &ServerAddress) -> Result<Self, PostgresError> {
        let is_late = &after(TIMEOUT);
        let access = vetting::access_digests(server)?;
        Ok(Self { access, ..Session::connect(server, is_late)?.json(QUERY, is_late)? })
    }

    /// Gives the superuser of `server` the password that it has here, and returns what else is
    /// different there.
    ///
    /// # Errors
    /// It does not answer in time.
    pub fn carry_over(&self, server: &ServerAddress) -> Result<Vec<String>, PostgresError> {
        let mut now = Self::of(server)?;
        if let Some((verifier, present)) = self.roles.get(USER).zip(now.roles.get_mut(USER))
            && verifier != present
        {
            let password = verifier.as_deref().map_or("null".into(), escape_literal);
            let is_late = &after(TIMEOUT);
            let statement = format!("alter role {USER} password {password}");
            let session = Session::connect(server, is_late)?;
            session.ask(&statement, is_late)?;
            // They may have logged in with the password that was replaced.
            let statement = format!(
                "select pg_terminate_backend(pid) from pg_stat_activity
                 where usename = '{USER}' and backend_type in ('client backend', 'walsender')"
            );
            session.ask(&statement, is_late)?;
            present.clone_from(verifier);
        }
        Ok(self.differences(&now))
    }

    fn differences(&self, now: &Self) -> Vec<String> {
        let mut groups = BTreeMap::<&str, Vec<String>>::new();
        for name in BTreeSet::from_iter(self.roles.keys().chain(now.roles.keys())) {
            let change = match (self.roles.get(name), now.roles.get(name)) {
                (before, after) if before == after => continue,
                (None, _) => "These roles can log in again",
                (_, None) => "These roles can no longer log in",
                (Some(_), Some(_)) => "These roles have an earlier password again",
            };
            groups.entry(change).or_default().push(format!("{name:?}"));
        }
        let mut groups = Vec::from_iter(groups);
        let changed = self.attributes.iter().filter(|(name, before)| {
            now.attributes.get(*name).is_some_and(|after| after != *before)
        });
        let changed = changed.map(|(name, _)| format!("{name:?}")).collect();
        groups.push(("These roles have their earlier attributes or memberships again", changed));
        let mut names = BTreeSet::from_iter(self.settings.keys().chain(now.settings.keys()));
        names.retain(|name| self.settings.get(*name) != now.settings.get(*name));
        let changed = names.into_iter().cloned().collect();
        groups.push(("These settings have their earlier values again", changed));
        groups.retain(|(_, names)| !names.is_empty());
        let roles = groups.into_iter().map(|(change, mut names)| {
            let further = names.len().saturating_sub(NAMES_MAX);
            names.truncate(NAMES_MAX);
            names.extend((further > 0).then(|| format!("and {further} more")));
            format!("{change}: {}.", names.join(", "))
        });
        let files = self.access.iter().zip(&now.access).zip(["pg_hba.conf", "pg_ident.conf"]);
        let files = files.filter(|((before, after), _)| before != after);
        roles.chain(files.map(|(_, name)| format!("{name} has its earlier rules again."))).collect()
    }
}
