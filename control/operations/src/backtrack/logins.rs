//! The passwords and the access rules that a backtrack takes back.

use quorate_postgres::logins::Logins;
use quorate_postgres::{USER, internal_role};
use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, database};

/// Returns those of the primary, unless it is down or paused.
pub(super) fn read(dir: &ClusterDir) -> Option<Logins> {
    Logins::of(&dir.reports().primary()?.server.address()).ok()
}

/// Keeps the superuser's password as it was `before`, so that commands still log in. Returns what
/// went back.
pub(super) fn settle(dir: &ClusterDir, before: Option<&Logins>) -> Vec<String> {
    let unknown = "Passwords and access rules are those of the restore point";
    let settle = || -> Result<Vec<String>> {
        let primary = dir.reports().require_primary()?;
        let _hold = database::hold(dir, &primary)?;
        let server = &primary.server.address();
        if let Some(before) = before {
            return Ok(before.carry_over(server)?);
        }
        // The commands of a local cluster need no password, and its file may be out of date.
        if dir.running()?.machines.is_none() {
            return Ok(vec![format!("{unknown}.")]);
        }
        internal_role::set_password(server, &database::password(&dir.directory)?)?;
        Ok(vec![format!("{unknown}, but `{USER}` has the one in {}.", database::PASSWORD_FILE)])
    };
    settle().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot compare the passwords");
        vec![format!("{unknown}. If a command cannot log in, run `quorate pg password`.")]
    })
}
