//! The record of a rollout in the metadata, and each machine's part in it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_api::operation::State;
use quorate_operations::apply::{
    ApplyReport, ApplyRequest, Files, MAPS_FILE, RULES_FILE, revision,
};
use quorate_plane::rollout::Replicas;
use quorate_postgres::configuration::edit::Edit;
use quorate_postgres::internal_role;
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::{Result, bail, database};
use serde::{Deserialize, Serialize};

use super::{bundle, restart};
use crate::config::FILE;
use crate::context::Context;
use crate::directory::usable_settings;
use crate::metadata::Metadata;

/// One side of a change.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct Version {
    /// The files of each machine.
    pub(super) files: Files,
    /// Those of PostgreSQL.
    pub(super) edit: Edit,
    /// That of the request which has brought them.
    pub(super) revision: String,
}

/// A change of the configuration that has been decided.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Rollout {
    pub(super) operation: String,
    pub(super) target: Version,
    pub(super) previous: Version,
    /// The machines that get the files.
    pub(super) machines: BTreeSet<String>,
    /// Whether the cluster has a primary of its own.
    pub(super) has_postgres: bool,
    /// Whether a pending setting is a reason to restart that.
    pub(super) restarts_postgres: bool,
    pub(super) sets_password: bool,
    /// Whether the operator's files differ from the cluster's.
    #[serde(skip)]
    pub(super) changes_files: bool,
    pub(super) restarts_machines: bool,
    /// The version of PostgreSQL that all servers are to run.
    pub(super) release: Option<String>,
    /// Why it is being rolled back. `target` and `previous` are then exchanged.
    pub(super) failure: Option<String>,
    /// Why a machine cannot install `target`.
    pub(super) refusal: Option<String>,
    /// The machines that have yet to.
    pub(super) unwritten: BTreeSet<String>,
    /// Whether the primary has its part of it.
    pub(super) is_loaded: bool,
    pub(super) replicas: Replicas,
    /// The supervisor of each machine that was ordered to restart.
    pub(super) restarts: BTreeMap<String, u64>,
    pub(super) is_switched: bool,
    pub(super) is_finished: bool,
    pub(super) report: ApplyReport,
}

impl fmt::Debug for Rollout {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Its files hold keys and passwords.
        out.debug_struct("Rollout").field("operation", &self.operation).finish_non_exhaustive()
    }
}

impl Rollout {
    /// Prepares the installation of `target`.
    pub(super) fn begin(&mut self) {
        self.unwritten.clone_from(&self.machines);
        self.is_loaded = self.target.edit.is_empty();
    }

    /// Gives it the revision of the `request`, if that changes a file. Fails if its files lack the
    /// changes of the `earlier` rollout.
    pub(super) fn succeed(&mut self, earlier: Option<&Self>, request: &ApplyRequest) -> Result<()> {
        let current = earlier.map_or_default(|earlier| earlier.target.revision.clone());
        let is_stale = !current.is_empty()
            && request.revisions.as_ref().is_some_and(|known| !known.contains(&current));
        if is_stale && self.changes_files {
            let changes = self.report.changes.iter().map(|change| format!("\n  {change}"));
            bail!(Conflict, "the cluster was changed from another directory since these files were \
                copied or applied. Nothing was changed, because they may undo that:{}\n",
                String::from_iter(changes);
                "apply from that directory or a new copy of it, or else with `--force`");
        }
        self.target.revision =
            if self.changes_files { revision(&request.files) } else { current.clone() };
        self.previous.revision = current;
        // Files that change nothing may still lack a part, which their next edit would replace.
        self.report.revision = (!is_stale).then(|| self.target.revision.clone());
        Ok(())
    }

    /// Takes over the files that a machine has missed in an `earlier` rollout.
    pub(super) fn inherit(&mut self, earlier: Option<Self>) {
        for (name, text) in earlier.into_iter().flat_map(|earlier| earlier.target.files) {
            self.previous.files.entry(name.clone()).or_insert_with(|| text.clone());
            self.target.files.entry(name).or_insert(text);
        }
    }

    /// Turns back to the previous files.
    pub(super) fn revert(&mut self, cause: &str) {
        if self.failure.is_some() {
            return;
        }
        self.failure = Some(cause.into());
        std::mem::swap(&mut self.target, &mut self.previous);
        self.replicas =
            if self.replicas.is_ordered() { Replicas::Due } else { Replicas::Untouched };
        (self.refusal, self.is_switched) = (None, false);
        self.restarts.clear();
        self.begin();
    }

    /// Keeps only what an unreachable machine needs when it returns.
    pub(super) fn finish(&mut self) {
        self.is_finished = true;
        self.is_loaded = true;
        (self.previous, self.target.edit) = Default::default();
        self.restarts.clear();
        self.forget_installed();
    }

    fn forget_installed(&mut self) {
        if self.is_finished && self.unwritten.is_empty() {
            self.target.files.clear();
        }
    }

    pub(super) fn restart(&mut self, machine: &str, process: u64) {
        if self.restarts.insert(machine.into(), process).is_none() {
            self.report.restarted.push(machine.into());
        }
    }

    pub(super) fn skip_replicas(&mut self, note: &str) {
        self.replicas = Replicas::Skipped;
        self.note(note);
    }

    pub(super) fn note(&mut self, note: &str) {
        if self.report.notes.iter().all(|own| own != note) {
            self.report.notes.push(note.into());
        }
    }

    /// Returns `quorate.toml` alone.
    pub(super) fn configuration(&self) -> Files {
        self.target
            .files
            .get_key_value(FILE)
            .map(|(name, text)| (name.clone(), text.clone()))
            .into_iter()
            .collect()
    }

    /// Returns the version of PostgreSQL to restart for. A rollback cannot uninstall one.
    pub(super) fn release(&self) -> Option<&str> {
        self.release.as_deref().filter(|_| self.failure.is_none())
    }

    /// Returns whether the primary is to restart for the `pending` settings. A rollback restarts it
    /// only if it may have taken the new ones.
    pub(super) fn applies_to(&self, pending: &[String]) -> bool {
        let is_changed = |name: &String| {
            self.report
                .changes
                .iter()
                .any(|own| own.name == *name && (own.from.is_some() || own.to.is_some()))
        };
        self.restarts_postgres
            && pending.iter().any(|name| self.failure.is_none() || is_changed(name))
    }

    pub(super) fn changes_access(&self) -> bool {
        self.report.changes.iter().any(|own| [RULES_FILE, MAPS_FILE].contains(&&*own.name))
    }

    pub(super) fn checks_sessions(&self) -> bool {
        self.failure.is_none() && !self.target.edit.is_empty()
    }

    /// Returns whether new replicas are to start with the primary's pending settings.
    pub(crate) fn expects_restart(&self, metadata: &Metadata) -> bool {
        let mut operations = metadata.operations.iter().map(|record| &record.operation);
        self.replicas.is_ordered()
            && self.failure.is_none()
            && !self.is_finished
            && operations.any(|own| own.id == self.operation && own.state == State::Running)
    }
}

/// Gives the endpoints the address rules of the rollout on record. That needs no other machine, so
/// a machine that returns has them before it can route a client.
pub(crate) fn follow_address_rules(context: &Context) -> Result<()> {
    let is_due = |rollout: &Rollout| rollout.unwritten.contains(&context.own.name);
    let due = || context.store.chosen()?.value.rollout.clone().filter(is_due);
    if context.is_alone() || due().is_none() {
        return Ok(());
    }
    // Another thread must not store the rules of an earlier record afterwards.
    let directory = context.directory.lock();
    let Some(rollout) = due().filter(|_| !directory.is_closed) else { return Ok(()) };
    let settings = usable_settings(&bundle::with_rules_of(context, &rollout.target.files)?);
    if DatabaseSettings::load(&context.dir.directory).ok().as_ref() != Some(&settings) {
        settings.save(&context.dir.directory)?;
    }
    Ok(())
}

/// Does what the rollout on record asks of this machine.
pub(crate) fn follow(context: &Context) -> Result<()> {
    let Some(rollout) = context.metadata()?.rollout else { return Ok(()) };
    let own = &context.own.name;
    let record = |done: Result<()>, change: &dyn Fn(&mut Rollout)| {
        context.update(&|metadata| {
            let same = metadata.rollout.iter_mut().filter(|now| {
                (&now.operation, &now.failure) == (&rollout.operation, &rollout.failure)
            });
            same.for_each(|now| match &done {
                Ok(()) => change(now),
                Err(error) => now.refusal = Some(error.cause.clone()),
            });
        })?;
        done
    };
    if rollout.unwritten.contains(own) {
        let undone = rollout.failure.as_ref().map(|_| &rollout.previous.files);
        let installed = follow_address_rules(context)
            .and_then(|()| bundle::install(context, &rollout.target.files, undone));
        let installed = installed.map_err(|error| error.context(bundle::cannot_use(own)));
        if installed.is_err() && rollout.refusal.is_some() {
            return installed;
        }
        record(installed, &|now| {
            now.unwritten.remove(own);
            now.forget_installed();
        })?;
    }
    // A failover may interrupt this, so its failure is no reason to roll back.
    if !rollout.is_loaded && context.is_in_charge() && load(context, &rollout)? {
        record(Ok(()), &|now| now.is_loaded = true)?;
    }
    if rollout.restarts.get(own) == Some(&context.process) {
        restart::begin(context)?;
    }
    Ok(())
}

/// Gives this machine's primary its files. Returns whether that is complete.
fn load(context: &Context, rollout: &Rollout) -> Result<bool> {
    let mount = context.dir.running()?.files_of(context.own_writer().0.name);
    rollout.target.edit.install(&bundle::programs(context)?, &mount)?;
    let Some(primary) = context.dir.reports().primary() else {
        // One that is starting may have read the old files.
        return Ok(false);
    };
    let _hold = database::hold(&context.dir, &primary)?;
    internal_role::reload(&primary.server.address())?;
    Ok(true)
}
