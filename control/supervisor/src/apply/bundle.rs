//! One machine's files: what new ones would change, whether it can run with them, and installing
//! them.

use std::fs::{self, DirBuilder};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use quorate_operations::apply::{Action, Change, Files};
use quorate_postgres::Programs;
use quorate_proxy::certificate::{CERTIFICATE_FILE, ServerCertificate, is_users_own, objection};
use quorate_runtime::tls::{AUTHORITY_FILE, FOLDER};
use quorate_runtime::{config_file, state_file, user_file};
use quorate_spec::database::PASSWORD_FILE;
use quorate_spec::database_settings::{self, DatabaseSettings};
use quorate_spec::fault::Fault;
use quorate_spec::{Result, bail, fault};
use quorate_status::http::TOKEN_FILE;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::{keys, restart};
use crate::config::{ClusterConfig, FILE, on_machine};
use crate::configure::SERVER_FILES;
use crate::context::Context;
use crate::directory::active_settings;
use crate::preflight::{self, CheckVerdict};

/// What a machine has found out about new files.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Verdict {
    pub(super) changes: Vec<Change>,
    /// Whether it keeps a certificate of the user's own in place of Quorate's.
    pub(super) keeps_certificate: bool,
    /// The change to a newly installed Quorate.
    pub(super) program: Option<Change>,
    /// The version of PostgreSQL that a new server would have.
    pub(super) release: Option<String>,
}

pub(super) fn cannot_use(machine: &str) -> String {
    format!("cannot use the new files{}", on_machine(machine))
}

/// Returns this machine's programs for the database.
pub(crate) fn programs(context: &Context) -> Result<Programs> {
    let last = context.dir.reports().last_server();
    Ok(last.map_or_else(Programs::find, |server| Programs::of_server(&server.report))?)
}

/// Returns the names of the files that a bundle of this cluster can have.
pub(super) fn names(is_local: bool) -> Vec<String> {
    if is_local {
        return vec![database_settings::FILE.into()];
    }
    let certificates = SERVER_FILES.iter().map(|name| format!("{FOLDER}/{name}"));
    certificates.chain([PASSWORD_FILE, TOKEN_FILE, FILE].map(Into::into)).collect()
}

pub(super) fn path(config: &ClusterConfig, name: &str) -> PathBuf {
    match name.split_once('/') {
        Some((_, certificate)) => config.certificates.join(certificate),
        None if name == FILE => config.path.clone(),
        None => config.path.with_file_name(name),
    }
}

pub(super) fn installed(context: &Context, name: &str) -> Option<String> {
    user_file::read(&path(&context.config, name)).ok()
}

fn keeps_certificate(context: &Context, name: &str, text: &str) -> bool {
    name.ends_with(CERTIFICATE_FILE)
        && !is_users_own(text)
        && installed(context, name).is_some_and(|own| is_users_own(&own))
}

/// Returns those of the `files` that this machine lacks.
fn missing<'a>(context: &Context, files: &'a Files) -> Vec<(&'a str, &'a str)> {
    let files = files.iter().map(|(name, text)| (&**name, &**text));
    let missing = files.filter(|(name, text)| {
        installed(context, name).is_none_or(|own| own.trim() != text.trim())
            && !keeps_certificate(context, name, text)
    });
    missing.collect()
}

/// Returns the configuration that `files` describe, or the installed one if they lack it.
pub(super) fn candidate(context: &Context, files: &Files) -> Result<ClusterConfig> {
    let Context { config, dir, .. } = context;
    if !context.is_alone() {
        let parse = |text: &String| ClusterConfig::parse(&config.path, text);
        return Ok(files.get(FILE).map_or_else(|| ClusterConfig::load(&config.path), parse)?);
    }
    let path = dir.directory.join(database_settings::FILE);
    let mut database: DatabaseSettings = match files.get(database_settings::FILE) {
        Some(text) => config_file::parse(&path, text)?,
        None => DatabaseSettings::load(&dir.directory)?,
    };
    database.backup.iter_mut().for_each(|backup| backup.anchor(&dir.directory));
    Ok(ClusterConfig { database, ..config.clone() })
}

/// Returns how the configuration in `files` differs from what this machine runs with.
pub(super) fn changed_keys(context: &Context, files: &Files) -> Result<Vec<Change>> {
    let new = candidate(context, files)?;
    let mut running = context.config.clone();
    if context.is_alone() {
        running.database = active_settings(&running, &context.metadata()?);
    }
    // The endpoints follow this file, and only certificates have the names.
    let DatabaseSettings { allow, deny, .. } = DatabaseSettings::load(&context.dir.directory)?;
    running.database = DatabaseSettings { allow, deny, ..running.database };
    running.client_names = candidate(context, &Files::new()).map_or_default(|own| own.client_names);
    keys::changes(&running, &new)
}

/// Fails unless this machine can install the `files`, and run with them.
pub(crate) fn inspect(context: &Context, files: &Files) -> Result<Verdict> {
    let known = names(context.is_alone());
    if let Some(name) = files.keys().find(|name| !known.contains(name)) {
        bail!(Invalid, "{name:?} is no file of this cluster"; "send only {}", known.join(", "));
    }
    let mut changes = changed_keys(context, files)?;
    let missing = missing(context, files);
    for (name, _) in &missing {
        draft(&path(&context.config, name))?;
        if ![FILE, database_settings::FILE].contains(name) {
            changes.push(Change {
                name: (*name).into(),
                from: None,
                to: None,
                action: Action::Reload,
            });
        }
    }
    let mut program = None;
    if !context.is_alone() {
        check(context, files, &missing)?;
        program = restart::new_program(files)?;
    }
    Ok(Verdict {
        changes,
        program,
        keeps_certificate: files.iter().any(|(name, text)| keeps_certificate(context, name, text)),
        release: programs(context).ok().and_then(|programs| programs.release()),
    })
}

/// Makes the checks of a start on a copy of the bundle, with the `missing` files in it.
fn check(context: &Context, files: &Files, missing: &[(&str, &str)]) -> Result<()> {
    let new = candidate(context, files)?;
    let own = new.machine(&context.own.name).map_err(|_| {
        fault!(Refused, "quorate.toml does not list it";
            "to remove a machine, first stop its service")
    })?;
    new.check_backup_path(Some(&context.dir.directory))?;
    let stage = tempfile::tempdir_in(&context.dir.directory)?;
    let staged = ClusterConfig {
        path: stage.path().join(FILE),
        certificates: stage.path().join(FOLDER),
        ..new.clone()
    };
    DirBuilder::new().mode(0o700).create(&staged.certificates)?;
    let stage_with = |is_new: &dyn Fn(&str) -> bool| -> Result<()> {
        for name in names(false) {
            let new = missing.iter().find(|(own, _)| *own == name && is_new(own));
            let text = new.map(|(_, text)| (*text).into()).or_else(|| installed(context, &name));
            text.map(|text| fs::write(path(&staged, &name), text)).transpose()?;
        }
        Ok(())
    };
    let unstaged = |mut error: Fault| {
        error.cause = error.cause.replace(&format!("{}/", stage.path().display()), "");
        error
    };
    stage_with(&|_| true)?;
    preflight::certificates(&staged).map_err(unstaged)?;
    ServerCertificate::load(staged.certificates.clone())?;
    let is_new = |file: &str| missing.iter().any(|(name, _)| name.ends_with(file));
    if let Some((_, pem)) = missing.iter().find(|(name, _)| name.ends_with(CERTIFICATE_FILE))
        && let Some(cause) = objection(pem)
    {
        bail!(Invalid, "clients would reject {CERTIFICATE_FILE}: {cause}");
    }
    if is_new(PASSWORD_FILE) {
        user_file::read_password(&staged.password_file())
            .map_err(|error| fault!(Invalid, "cannot read {PASSWORD_FILE}: {error}"))?;
    }
    if own.runs_postgres()
        && let CheckVerdict::Warning(problem) =
            preflight::settings(&staged, own).map_err(unstaged)?
        && new.database.backup != context.config.database.backup
    {
        return Err(problem);
    }
    // For a moment, machines with the old files and with the new ones must trust each other.
    for has_new_authority in [true, false].into_iter().filter(|_| is_new(AUTHORITY_FILE)) {
        stage_with(&|name| name.ends_with(AUTHORITY_FILE) == has_new_authority)?;
        preflight::certificates(&staged).map_err(|_| {
            fault!(Refused, "the old and the new certificates have no authority in common";
                "replace the authority in steps, as the manual's page on certificates describes")
        })?;
    }
    Ok(())
}

/// Creates the file that will replace the one at `path`.
fn draft(path: &Path) -> Result<NamedTempFile> {
    let directory = path.with_file_name(".");
    NamedTempFile::new_in(&directory).map_err(|error| {
        fault!(Denied, "cannot write to {}: {}", directory.display(), error.kind();
            "run `operations/install` there again. In a container, change the mounted files")
    })
}

/// Replaces the file at `path` atomically and durably, and keeps its permissions.
pub(super) fn replace(path: &Path, text: &str) -> Result<()> {
    let mut draft = draft(path)?;
    if let Ok(present) = path.metadata() {
        draft.as_file().set_permissions(present.permissions())?;
    }
    draft.write_all(text.as_bytes())?;
    draft.as_file().sync_all()?;
    draft.persist(path).map_err(|failure| failure.error)?;
    Ok(state_file::sync_parent(path)?)
}

/// Installs the `files`. A rollback replaces a certificate of
/// the user's own too, if it came with the files that are `undone`.
pub(super) fn install(context: &Context, files: &Files, undone: Option<&Files>) -> Result<()> {
    let known = names(context.is_alone());
    let is_undone = |name: &str, text: &str| {
        keeps_certificate(context, name, text)
            && undone.is_some_and(|undone| undone.get(name) == installed(context, name).as_ref())
    };
    let all = files.iter().map(|(name, text)| (&**name, &**text));
    for (name, text) in
        missing(context, files).into_iter().chain(all.filter(|(name, text)| is_undone(name, text)))
    {
        if known.iter().any(|own| own == name) {
            replace(&path(&context.config, name), text)?;
        }
    }
    if !context.is_alone() {
        let digest = with_rules_of(context, files)?.digest();
        context.condition.lock().settings = digest;
    }
    Ok(())
}

/// Returns the running configuration, with the address rules in `files`.
pub(super) fn with_rules_of(context: &Context, files: &Files) -> Result<ClusterConfig> {
    let DatabaseSettings { allow, deny, .. } = candidate(context, files)?.database;
    let database = DatabaseSettings { allow, deny, ..context.config.database.clone() };
    Ok(ClusterConfig { database, ..context.config.clone() })
}
