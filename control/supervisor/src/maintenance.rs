//! Does the chores that the machine decides on. They may wait for other machines, so they have
//! their own thread.

use std::sync::mpsc::Receiver;

use quorate_plane::machine::{Chore, Findings, Input, UNREACHABLE_AFTER};
use quorate_plane::register::Voters;
use quorate_postgres::WalHistory;
use quorate_postgres::restore_points::RestorePoints;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::Result;
use quorate_spec::cluster::{has_no_log, is_locked};
use quorate_spec::region_founding::RegionFounding;
use quorate_spec::regions::RegionList;
use quorate_spec::superseding::SupersedingRegions;

use crate::context::Context;
use crate::failovers::FailoverWatch;
use crate::identity::is_foreign;
use crate::metadata::{Metadata, Node, node_name, node_port};
use crate::operations::Operator;
use crate::restore_points::{self, Cursor};
use crate::store::Update;
use crate::supervisor::Message;
use crate::{apply, growth, nodes, promotion, replicas};

/// How many discarded ranges the metadata keeps. The restore point files keep all.
const DISCARDED_MAX: usize = 32;

pub(crate) struct Maintenance {
    clock: Clock,
    /// The machine whose restore points are followed.
    followed: (String, Cursor),
    /// The restore point file's inode and the epoch at the last search for discarded ranges.
    searched: Option<(u64, u64)>,
    /// The changes of `pg_hba.conf` that have been logged.
    hba_changes: Vec<String>,
    failovers: FailoverWatch,
}

/// Adds what only this machine knows to the metadata, if there is any.
pub(crate) fn share_local_state(context: &Context) -> Result<()> {
    if context.is_alone() {
        return Ok(());
    }
    let marks = WalHistory::marks(&context.dir.directory.join(&context.own.name));
    let taken = context.directory.lock().taken_resets();
    let regions = RegionList::load(&context.dir.directory).ok().filter(|it| it.revision > 0);
    let founding = RegionFounding::load(&context.dir.directory).ok().flatten();
    let superseding = SupersedingRegions::load(&context.dir.directory).ok();
    let superseding = superseding.filter(|own| *own != SupersedingRegions::default());
    update_if_changed(context, &|metadata| {
        metadata.name_founding();
        metadata.misplaced.retain(|name| metadata.nodes.iter().any(|node| node.name == *name));
        let revision = |list: &Option<RegionList>| list.as_ref().map(|list| list.revision);
        if revision(&regions) > revision(&metadata.regions) {
            metadata.regions.clone_from(&regions);
        }
        metadata.awaits_init &= metadata.regions.is_none();
        metadata.superseding = metadata.superseding.take().max(superseding.clone());
        metadata.region_founding = metadata.region_founding.take().or(founding.clone());
        metadata.wal_marks = WalHistory::merged(&metadata.wal_marks, &marks);
        metadata.resets.retain(|reset| !taken.contains(reset));
        replicas::apply_configuration(context, metadata);
        promotion::advance(context, metadata);
        let own = &context.own;
        // A machine that has missed an edit of the configuration must not undo a later resize.
        let has_primary = context.is_in_charge();
        metadata.resize.take_if(|it| has_primary && it.from != context.config.database.compute);
        for node in metadata.nodes.iter_mut().filter(|node| node.machine == own.name) {
            let port = node_port(&context.config, node.position);
            if (&node.host, node.port) != (&own.host, port) {
                (node.host, node.port) = (own.host.clone(), port);
                node.revision += 1;
            }
        }
    })
}

fn update_if_changed(context: &Context, change: &dyn Fn(&mut Metadata)) -> Result<()> {
    let before = context.metadata()?;
    let mut after = before.clone();
    change(&mut after);
    if after != before {
        context.update(change)?;
    }
    Ok(())
}

impl Maintenance {
    pub(crate) fn new() -> Self {
        let followed = Default::default();
        Self {
            clock: Clock::start(),
            followed,
            searched: None,
            hba_changes: Vec::new(),
            failovers: FailoverWatch::default(),
        }
    }

    pub(crate) fn run(mut self, operator: &Operator, rounds: &Receiver<Vec<Chore>>) {
        let context = &*operator.context;
        let mut logged = Vec::new();
        for chores in rounds {
            let results =
                Vec::from_iter(chores.into_iter().flat_map(|it| self.perform(operator, it)));
            let problems: Vec<_> =
                results.iter().flat_map(|it| it.as_ref().err()).map(ToString::to_string).collect();
            for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
                tracing::warn!(problem, "waiting");
            }
            logged = problems;
            let has_unfinished_update = has_unfinished_update(context);
            let missing_log = context.is_alone().then(|| inspect_nodes(context)).flatten();
            let findings = Findings { has_unfinished_update, missing_log };
            context.send(Message::Input(Input::Maintained(findings)));
        }
    }

    /// Returns the result of each step of `chore`.
    fn perform(&mut self, operator: &Operator, chore: Chore) -> Vec<Result<()>> {
        let context = &*operator.context;
        match chore {
            Chore::FinishUpdate => vec![context.update(&|_| ()).map(drop).map_err(Into::into)],
            Chore::Found => {
                // The other machines may have a cluster, and have not had time to respond.
                let is_early = self.clock.now() < Timestamp::new(UNREACHABLE_AFTER);
                let founded = found_cluster(context);
                Vec::from_iter((!is_early).then_some(founded))
            }
            Chore::Share => {
                let recorded = nodes::record_logs(context);
                context.write_directory();
                self.log_hba_changes(context);
                let mut results =
                    vec![recorded, share_local_state(context), apply::follow(context)];
                results.push(self.failovers.record(context));
                operator.settle();
                results.extend((!context.is_alone()).then(|| self.share_restore_points(context)));
                results
            }
            Chore::Adopt(orphan) => vec![operator.adopt(&orphan)],
        }
    }

    /// Logs what a writer of this machine has changed in `pg_hba.conf`.
    fn log_hba_changes(&mut self, context: &Context) {
        let servers = context.board.local().into_values().filter_map(|instance| instance.writer);
        let changes = Vec::from_iter(servers.flat_map(|server| server.hba_changes));
        if changes != self.hba_changes {
            changes.iter().for_each(|change| tracing::warn!(change, "pg_hba.conf migrated"));
            self.hba_changes = changes;
        }
    }

    fn share_restore_points(&mut self, context: &Context) -> Result<()> {
        use std::os::unix::fs::MetadataExt;

        // A backtrack replaces the file, and is followed by a new epoch.
        let (path, last) = (restore_points::path(context), context.last_writer());
        let inode = std::fs::metadata(&path).ok().map(|file| file.ino());
        let version = inode.zip(last.map(|(state, _)| state.epoch));
        if self.searched != version {
            let ranges = RestorePoints::left(&path);
            let recent = ranges.iter().skip(ranges.len().saturating_sub(DISCARDED_MAX));
            let lines: Vec<String> = recent.map(|range| range.line()).collect();
            let known = context.metadata()?.discarded;
            if lines.last().is_some_and(|newest| !known.contains(newest)) {
                context.update(&|metadata| metadata.discarded.clone_from(&lines))?;
            }
            self.searched = version;
        }
        let Some(primary) = context.peer(context.coordinator()) else {
            self.followed = Default::default();
            return Ok(());
        };
        if self.followed.0 != primary.name {
            self.followed = (primary.name.clone(), Cursor::default());
        }
        self.followed.1 = restore_points::pull(context, primary, &self.followed.1)?;
        Ok(())
    }
}

/// Forgets the nodes that another process has stopped running. Returns one whose log is gone.
fn inspect_nodes(context: &Context) -> Option<String> {
    let home = |name: &str| context.dir.directory.join(name);
    let mut elsewhere = context.elsewhere.lock().clone();
    elsewhere.retain(|name| is_locked(&home(name)).unwrap_or(true));
    *context.elsewhere.lock() = elsewhere;
    let is_running = |node: &Node| context.processes.lock().contains_key(&node.name);
    let mut running = context.metadata().ok()?.nodes.into_iter().filter(is_running);
    running.find(|node| !node.is_new && has_no_log(&home(&node.name))).map(|node| node.name)
}

fn has_unfinished_update(context: &Context) -> bool {
    let chosen = context.store.chosen().map(|entry| entry.version);
    let (own, foundings) = (context.store.founding(), context.disks.foundings());
    let mut disks = context.disks.states().into_iter();
    disks.any(|(name, disk)| {
        disk.accepted > chosen && !is_foreign(own.as_ref(), foundings.get(&name))
    })
}

/// Creates the directories of this machine's first nodes. The first storage machine then creates
/// the metadata, once all six exist.
///
/// In an existing cluster the new disks are not those that the metadata lists, so no node runs on
/// them. An emptied machine therefore never votes under its old identity.
fn found_cluster(context: &Context) -> Result<()> {
    let states = || context.config.machines.iter().filter_map(|it| context.state_of(&it.name));
    if states().any(|state| state.metadata.is_some()) {
        return Ok(());
    }
    if context.config.repair.grow_from.is_some() {
        let initial = growth::metadata(context)?.ok_or_else(|| context.waiting_for_machines())?;
        context.apply(&Update { change: &|_| (), initial: Some(initial), lost: Voters::new() })?;
        return Ok(());
    }
    for name in (1..=context.own.nodes).map(|number| node_name(&context.own.name, number)) {
        if !context.disks.states().contains_key(&name) {
            context.disks.create(&name)?;
            context.wake();
        }
    }
    let disk = |name: &str| states().find_map(|state| state.report.disks.get(name).copied());
    let initial = Metadata::initial(&context.config, disk);
    let initial = initial.ok_or_else(|| context.waiting_for_machines())?;
    if initial.nodes.first().is_some_and(|node| node.machine == context.own.name) {
        context.apply(&Update { change: &|_| (), initial: Some(initial), lost: Voters::new() })?;
    }
    Ok(())
}
