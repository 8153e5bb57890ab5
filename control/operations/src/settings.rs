//! Resets PostgreSQL settings, including those that prevent the server from starting.
//!
//! A request is appended to a file in the cluster directory. The active writer applies it before
//! the next start of the server.

use std::process::Stdio;

use quorate_instance::resets::pending;
use quorate_postgres::{Programs, internal_role};
use quorate_spec::locate::ClusterDir;
use quorate_spec::reports::Primary;
use quorate_spec::{Result, bail, database, fault, waiting};
use serde::{Deserialize, Serialize};

pub use quorate_instance::resets::{PENDING_FILE, append, parse_name};

/// Validates the value of a setting.
pub fn parse_value(text: &str) -> Result<String, String> {
    // On several machines, the metadata holds it until the next start.
    const BYTES_MAX: usize = 4096;
    if text.contains(['\n', '\r']) || text.len() > BYTES_MAX {
        return Err(format!(
            "the value of a setting must be one line of at most {BYTES_MAX} bytes"
        ));
    }
    Ok(text.to_string())
}

/// Checks that PostgreSQL accepts `value` for `setting`. Otherwise the next start would fail.
fn check(programs: &Programs, setting: &str, value: &str) -> Result<()> {
    let mut postgres = programs.command("postgres");
    postgres.args(["-D", "/", "-c", "config_file=/dev/null", "-C", setting]);
    postgres.arg(format!("-c{setting}={value}"));
    let output = postgres.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    bail!(Invalid, "PostgreSQL rejects the setting: {}", message.trim())
}

/// Returns the value that the configuration files of the `primary` give to `setting`,
/// which [`parse_name`] has checked.
fn configured(primary: &Primary, setting: &str) -> Result<Option<String>> {
    let query = format!(
        "select '=' || setting from pg_file_settings where lower(name) = '{setting}' order by \
         seqno desc limit 1"
    );
    Ok(internal_role::query(&primary.server.address(), &query)?.strip_prefix('=').map(Into::into))
}

/// Returns whether the running primary is configured as a reset of `setting` to `value` leaves it.
pub fn is_in_effect(dir: &ClusterDir, setting: &str, value: Option<&str>) -> Result<bool> {
    dir.running()?;
    let Some(primary) = dir.reports().primary() else { return Ok(false) };
    let _hold = database::hold(dir, &primary)?;
    Ok(configured(&primary, &parse_name(setting)?)?.as_deref() == value)
}

/// The result of [`reset`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ResetOutcome {
    /// The primary is running, and the change takes effect at its next start.
    Pending,
    /// The primary was down, and has started with the change.
    Started,
}

/// Resets `setting` to `value`, or to PostgreSQL's default. If the primary is down, waits for the
/// result of the next start. `submit` must add its argument to [`PENDING_FILE`].
pub fn reset(
    dir: &ClusterDir,
    setting: &str,
    value: Option<&str>,
    submit: &dyn Fn(&str) -> Result<()>,
) -> Result<ResetOutcome> {
    let (setting, value) = (parse_name(setting)?, value.map(parse_value).transpose()?);
    database::running(dir)?;
    let last = dir.reports().last_server().map(|server| Programs::of_server(&server.report));
    // A name that PostgreSQL does not know may be the very line to remove.
    if let Some(value) = &value {
        check(&last.unwrap_or_else(Programs::find)?, &setting, value)?;
    }
    let primary = dir.reports().primary();
    let _hold = primary.as_ref().map(|primary| database::hold(dir, primary)).transpose()?;
    if let Some(primary) = &primary
        && value.is_none()
        && !pending(&dir.directory).iter().any(|other| other.name == setting)
        && configured(primary, &setting)?.is_none()
    {
        bail!(Invalid, "`{setting}` is not set, so there is nothing to reset");
    }
    let value = value.map(|value| format!(" {value}")).unwrap_or_default();
    submit(&format!("{setting}{value}\n"))?;
    if primary.is_some() {
        return Ok(ResetOutcome::Pending);
    }
    let is_open = || dir.reports().primary().is_some();
    waiting::for_primary(dir, &waiting::log, || {
        pending(&dir.directory).is_empty() && (is_open() || !dir.reports().problems().is_empty())
    })
    .map_err(
        |stalled| fault!(Timeout, "PostgreSQL has not started: {stalled}"; "see `quorate status`"),
    )?;
    if !is_open() {
        let problems = dir.reports().problems().into_values().collect::<Vec<_>>().join("; ");
        bail!(Failed, "PostgreSQL still does not start after the reset: {problems}");
    }
    Ok(ResetOutcome::Started)
}
