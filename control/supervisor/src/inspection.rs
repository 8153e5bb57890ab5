//! The requests with which one machine has another inspect itself.

use std::time::Duration;

use quorate_api::ApiError;
use quorate_api::route::{Call, Route};
use quorate_operations::api::to_json;
use quorate_operations::apply::Files;
use quorate_operations::upgrade::UpgradeRequest;
use quorate_postgres::Programs;
use quorate_postgres::configuration::Trial;
use quorate_postgres::requirements::Requirements;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, fault};
use quorate_wire::config::VolumeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::apply::{bundle, restart};
use crate::context::Context;
use crate::peers::Peer;
use crate::{backup_access, compatibility};

/// How long a machine may take to look for PostgreSQL's programs.
const PROGRAMS_TIMEOUT: Duration = Duration::from_secs(20);

/// The body of [`Route::PeerPrograms`].
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Inspection {
    /// Whether it can open the backup of this volume.
    Backup(VolumeId),
    /// Which of these requirements it meets.
    Requirements(Box<Requirements>),
    /// Which version of PostgreSQL it has for this upgrade.
    Programs(UpgradeRequest),
    /// With which libraries a replica would sort text.
    SortVersions,
    /// What these files of a bundle would change, if it can run with them.
    Bundle(Files),
    /// Why PostgreSQL would not start with this configuration, if so.
    Trial(Trial),
    /// How far it is with the rollout of these files.
    Rollout(Files),
}

impl Inspection {
    pub(crate) fn ask<T: DeserializeOwned>(
        &self,
        peer: &Peer,
        limit: Duration,
    ) -> Result<T, ApiError> {
        peer.client.call(Route::PeerPrograms, &Call::with(self), limit)
    }

    /// Asks the `machine`, which may be this one.
    pub(crate) fn ask_machine<T: DeserializeOwned>(
        self,
        context: &Context,
        machine: &str,
        limit: Duration,
    ) -> Result<T> {
        match context.peer(machine) {
            Some(peer) => Ok(self.ask(peer, limit)?),
            None => Ok(serde_json::from_value(self.answer(context)?)?),
        }
    }

    pub(crate) fn answer(self, context: &Context) -> Result<Value> {
        match self {
            Self::Backup(volume) => to_json(backup_access::open(context, volume)?),
            Self::Requirements(requirements) => to_json(compatibility::inspect(&requirements)),
            Self::Programs(upgrade) => to_json(available_version(&upgrade)),
            Self::SortVersions => to_json(compatibility::own_sort_versions(context)),
            Self::Bundle(files) => to_json(bundle::inspect(context, &files)?),
            Self::Trial(trial) => {
                to_json(trial.failure(&bundle::programs(context)?, &context.runtime)?)
            }
            Self::Rollout(files) => to_json(restart::state(context, &files)?),
        }
    }
}

/// Returns the version that this machine would run after `upgrade`, if it has the programs.
fn available_version(upgrade: &UpgradeRequest) -> Option<u32> {
    Programs::find().ok()?.available_version(upgrade.to, upgrade.bin.as_deref())
}

/// Checks that every machine that may have to run the new version has it.
pub(crate) fn check_installed(context: &Context, upgrade: &UpgradeRequest) -> Result<()> {
    // The upgrade itself reports a version that this machine lacks.
    let Some(version) = available_version(upgrade) else { return Ok(()) };
    let replicas = context.metadata()?.replicas;
    let inspection = Inspection::Programs(UpgradeRequest { to: Some(version), ..upgrade.clone() });
    for peer in context.expected_peers() {
        let has_replica = replicas.iter().any(|replica| replica.machine == peer.name);
        if !has_replica && !context.config.machine(&peer.name)?.runs_postgres() {
            continue;
        }
        let cause = match inspection.ask(peer, PROGRAMS_TIMEOUT) {
            Ok::<Option<u32>, _>(Some(_)) => continue,
            Ok(None) => {
                fault!(Refused, "does not have PostgreSQL {version}"; "install it there")
            }
            Err(error) => fault!(Unavailable, "does not respond: {error}"; "start it"),
        };
        let message = format!("cannot upgrade: machine `{}` {cause}", peer.name);
        return Err(Fault::new(cause.code, &message));
    }
    Ok(())
}
