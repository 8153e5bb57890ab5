//! Makes a local cluster the first machine of several. Its six nodes found the cluster metadata,
//! and automatic repair then moves those that belong elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_decisions::custody::Roster;
use quorate_operations::settings::PENDING_FILE;
use quorate_operations::shutdown;
use quorate_postgres::WalHistory;
use quorate_runtime::hosts;
use quorate_runtime::tls::FOLDER;
use quorate_spec::archive::{HISTORY, RESTORE_FILE};
use quorate_spec::cluster::{STANDBY, WRITER, has_no_log};
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::regions::RegionList;
use quorate_spec::{Result, bail, clones, fault, migration, state_files};
use quorate_volume::cluster_file::ClusterFile;

use crate::config::digest::SettingsDigest;
use crate::config::{ClusterConfig, Machine, REPLICAS_MAX};
use crate::context::Context;
use crate::directory::is_generated;
use crate::metadata::{Metadata, NODES, node_port};
use crate::{endpoints, stored};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn has_local_file(directory: &Path) -> bool {
    ClusterFile::path(directory).exists() && !is_generated(directory)
}

/// Returns the file of the local cluster in `directory`, if it has one.
pub(crate) fn local_file(directory: &Path) -> Result<Option<ClusterFile>> {
    Ok(if is_generated(directory) { None } else { migration::read(directory)? })
}

/// Fails unless the local cluster in `directory` can become one of several machines.
pub(crate) fn check(directory: &Path, file: &ClusterFile) -> Result<()> {
    let lacks_log = file.nodes.iter().any(|node| has_no_log(&directory.join(&node.name)));
    let replicas = file.replicas.len();
    let fault = if file.postgres.is_none() {
        fault!(Refused, "it does not run PostgreSQL"; "run a plain volume as separate processes")
    } else if file.nodes.len() != NODES || lacks_log {
        fault!(Refused, "it does not have exactly six nodes with their data";
            "start it, and wait until `quorate status` says healthy")
    } else if clones::origin(directory)?.is_some() || directory.join(RESTORE_FILE).exists() {
        fault!(Conflict, "it is still copying the pages of its origin or its backup";
            "wait until `quorate pg status` shows no copy in progress")
    } else if let Some(clone) = clones::find_incomplete(file, directory)?.first() {
        fault!(Conflict, "its clone in {} is still copying pages", clone.directory.display();
            "wait for that, or remove the clone")
    } else if !RegionList::load(directory)?.regions.is_empty() {
        fault!(Refused, "other regions know it by loopback addresses";
            "remove them with `quorate region remove`, and add them again afterwards")
    } else if directory.join(PENDING_FILE).exists() {
        fault!(Conflict, "a reset of a setting is pending"; "apply it with `quorate pg switch`")
    } else if replicas > REPLICAS_MAX {
        fault!(Refused, "it has {replicas} replicas"; "remove all but {REPLICAS_MAX}")
    } else {
        return Ok(());
    };
    Err(fault.context(format!("cannot grow the cluster in {}", directory.display())))
}

/// Stops the local cluster in `directory`, once nothing is known to keep `own` from running it.
pub(crate) fn take_over(
    directory: &Path,
    file: &ClusterFile,
    config: &ClusterConfig,
    own: &Machine,
) -> Result<()> {
    let shown = directory.display();
    let hint = format!("generate the configuration with `quorate configure --from {shown}`");
    let password = quorate_runtime::user_file::read_password(&config.password_file())?;
    if file.volume() != config.volume {
        bail!(Invalid, "{shown} holds volume {}, not {}", file.volume, config.volume; "{hint}");
    } else if database::password(directory)? != password {
        bail!(Invalid, "the cluster in {shown} has another password"; "{hint}");
    } else if let Some(keys) = differences(&DatabaseSettings::load(directory)?, file, config) {
        bail!(Invalid, "the cluster in {shown} and the configuration differ in {keys}";
            "copy its settings to quorate.toml, run `quorate configure`, and restart the other \
            machines with the new bundle");
    } else if own.name == HISTORY || file.nodes.iter().any(|node| node.name == own.name) {
        bail!(Invalid, "this machine and a directory of its cluster are both named `{}`", own.name;
            "give the machine another `name`");
    }
    state_files::check_local(directory)?;
    check(directory, file)?;
    let ports = config.ports;
    let nodes = (0..NODES).map(|position| ("nodes", node_port(config, position)));
    for (key, port) in nodes.chain([("writer", ports.writer), ("api", ports.api)]) {
        let _listener = endpoints::bind(own, key, port)?;
        hosts::connect(own.host.address(port), CONNECT_TIMEOUT).map_err(|error| {
            fault!(Invalid, "this machine does not reach itself at {}:{port}: {error}", own.host;
                "correct its `host`, or the firewall. The local cluster is unchanged")
        })?;
    }
    // The local cluster's own endpoints can be checked only once it has stopped.
    let is_held = |port| file.postgres.iter().chain(&file.read_only).any(|own| own.port() == port);
    let others =
        [("postgres", ports.postgres), ("read_only", ports.read_only), ("status", ports.status)];
    let bind = |&(key, port): &(&str, u16)| endpoints::bind(own, key, port).map(drop);
    others.iter().filter(|(_, port)| !is_held(*port)).try_for_each(bind)?;
    let stopped = shutdown::stop(directory, false, &|step| tracing::info!(step, "stopping"))?;
    others.iter().try_for_each(bind).map_err(|error| {
        error.context("the local cluster is stopped, and `quorate up` still starts it")
    })?;
    tracing::info!(was_running = stopped.was_running, "taking over the local cluster");
    Ok(())
}

/// Returns the settings of the `local` cluster that `config` would change, if any. It may add a
/// backup, and have other paths for its files.
fn differences(
    local: &DatabaseSettings,
    file: &ClusterFile,
    config: &ClusterConfig,
) -> Option<String> {
    let mut digest = SettingsDigest::new(local, file.backtrack_window_lsns);
    digest.0.retain(|key, _| key != "backup" || local.backup.is_some());
    digest.differences(&config.digest())
}

/// Moves the local cluster's certificates and password aside, for the links to those of `config`.
pub(crate) fn set_secrets_aside(directory: &Path, config: &ClusterConfig) -> Result<()> {
    for (name, shared) in [(FOLDER, &config.certificates), (PASSWORD_FILE, &config.password_file())]
    {
        let own = directory.join(name);
        if own.exists() && !own.is_symlink() && own.canonicalize()? != shared.canonicalize()? {
            fs::rename(&own, own.with_added_extension("local"))?;
        }
    }
    Ok(())
}

/// Returns the first metadata, if this machine has the local cluster.
pub(crate) fn metadata(context: &Context) -> Result<Option<Metadata>> {
    let Context { config, own, dir, .. } = context;
    let directory = &dir.directory;
    let is_first = context.config.repair.grow_from.as_ref() == Some(&own.name);
    let Some(file) = local_file(directory)?.filter(|_| is_first) else { return Ok(None) };
    check(directory, &file)?;
    let storage = config.machines.iter().filter(|machine| machine.nodes > 0);
    let zones = BTreeSet::from_iter(storage.map(|machine| &machine.zone));
    let mut metadata = stored::load(directory, &file, own)?;
    (metadata.operations, metadata.repairs_paused) = Default::default();
    let local_zones = BTreeSet::from_iter(metadata.nodes.iter().map(|node| node.zone.clone()));
    let zones = BTreeMap::from_iter(local_zones.into_iter().zip(zones));
    let mut room = own.nodes;
    for node in &mut metadata.nodes {
        let zone =
            zones.get(&node.zone).ok_or_else(|| fault!(Damaged, "{} has no zone", node.name))?;
        if **zone == own.zone && room > 0 {
            room -= 1;
        } else {
            metadata.misplaced.push(node.name.clone());
        }
        node.zone.clone_from(zone);
        node.port = node_port(config, node.position);
        node.revision = file.revision.max(node.revision) + 1;
        node.disk = context.disks.adopt(&node.name)?;
        node.is_voter = true;
        node.is_new = false;
    }
    let [writer, standby] = [WRITER, STANDBY].map(|name| WalHistory::marks(&directory.join(name)));
    metadata.wal_marks = WalHistory::merged(&writer, &standby);
    if directory.join(HISTORY).exists() {
        metadata.set_roster(Roster::inherited(own.name.clone()));
    }
    metadata.name_founding();
    Ok(Some(metadata))
}
