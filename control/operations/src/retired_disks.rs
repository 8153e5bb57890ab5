//! Keeps a forced rebuild from taking retired disks for survivors.
//!
//! A disk that was replaced while it was down does not know that, and lacks all later commits. So
//! the rebuild asks every other source for a newer membership: the writers, the other nodes that it
//! can name, and the record beside its configuration.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::{PgId, Position, SegmentId};
use quorate_core::membership::Membership;
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::hosts;
use quorate_runtime::tls::Access;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, fault};
use quorate_volume::config_file::WriterFile;
use quorate_volume::member_record;
use quorate_volume::rebuild::{self, GroupRebuild, RebuildGuard, RebuildVerdict};
use quorate_volume::status::{self, StatusError};
use quorate_volume::volume::VolumeConfig;
use quorate_wire::config::FIRST;
use quorate_wire::wire::{HelloRefusal, Status};

/// How long a node or a writer may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The sources that may know of retired disks.
#[derive(Debug)]
pub(crate) struct Sources {
    path: PathBuf,
    config: VolumeConfig,
    writers: Vec<SocketAddr>,
    nodes: Vec<SocketAddr>,
}

impl Sources {
    /// Finds the writers of the configuration at `path`, and the `nodes`, that respond. Each of the
    /// others would cost a timeout for every group.
    pub(crate) fn find(path: &Path, nodes: impl IntoIterator<Item = SocketAddr>) -> Result<Self> {
        let (config, listen) = WriterFile::load(path)?;
        let access = config.access();
        let mut writers = WriterFile::others(path)?;
        writers.push(listen);
        writers.retain(|writer| {
            member_record::ask_writer(*writer, &access, FIRST, RESPONSE_TIMEOUT).is_some()
        });
        let nodes = BTreeSet::from_iter(nodes);
        let nodes = nodes.into_iter().filter(|node| status_at(*node, &access, FIRST).is_ok());
        Ok(Self { path: path.to_owned(), config, writers, nodes: nodes.collect() })
    }

    /// Fails if one of the `survivors`, which have the `membership`, is known to be retired.
    pub(crate) fn check(
        &self,
        group: PgId,
        membership: &Membership,
        survivors: &[SegmentId],
    ) -> Result<()> {
        let refuse = |source: String, is_retired: &dyn Fn(&SegmentId) -> bool| {
            let retired = survivors.iter().find(|disk| is_retired(disk));
            retired.map_or(Ok(()), |disk| Err(refusal(*disk, group, &source)))
        };
        let compare = |source: String, known: Option<Status>, has_taken_effect: bool| {
            let Some(Status { membership: known, .. }) = known else { return Ok(()) };
            if has_taken_effect && conflict(&known, membership) {
                return Err(fault!(Refused, "cannot rebuild {group}: {source} and the remaining \
                    nodes come from two rebuilds that have retired each other's disks";
                    "find out which has the commits. Stop the other's nodes and spares, and move \
                    its `members-` files away"));
            }
            refuse(source, &|&SegmentId { position, incarnation }| {
                // An earlier rebuild from the retired disks may have given them a higher epoch.
                (has_taken_effect && known.has_retired(position, incarnation))
                    || (known.epoch() > membership.epoch() && !known.knows(position, incarnation))
            })
        };
        let access = self.config.access();

        refuse(self.path.display().to_string(), &|disk| {
            let mut listed = self.config.joined.iter().filter(|(of, _)| *of == group);
            listed.any(|(_, node)| {
                node.position == disk.position && node.place.incarnation > disk.incarnation
            })
        })?;
        if let Some(home) = &self.config.home {
            let path = home.join(member_record::file_name(access.volume, group));
            let env = &mut RealEnvironment::new()?;
            let record = member_record::load(env, home, access.volume, group)?;
            compare(path.display().to_string(), record, true)?;
        }
        for writer in &self.writers {
            let record = member_record::ask_writer(*writer, &access, group, RESPONSE_TIMEOUT);
            compare(format!("the writer at {}", hosts::display(*writer)), record, true)?;
        }
        for node in &self.nodes {
            let status = status_at(*node, &access, group).ok().flatten();
            let has_taken_effect = status.is_some_and(|status| !status.membership.is_forced());
            compare(format!("the node at {}", hosts::display(*node)), status, has_taken_effect)?;
        }
        Ok(())
    }

    /// Opens the volume by force unless that would use a retired disk, and records the result.
    /// Returns whether any group needed force.
    pub(crate) fn rebuild(self, forced: VolumeConfig) -> Result<bool> {
        let config = self.config.clone();
        let checks = Checks { sources: self, approved: Vec::new(), problem: None };
        let guard = Arc::new(Guard(Mutex::new(checks)));
        // The regular writers continue from the memberships that this recovery stores.
        let opened = rebuild::open(forced, Arc::<Guard>::clone(&guard)).map(drop);
        let mut checks = guard.0.lock();
        if let (Err(_), Some(problem)) = (opened, checks.problem.take()) {
            return Err(problem);
        }
        opened?;
        for GroupRebuild { group, survivors, .. } in &checks.approved {
            record(&config, *group, survivors.iter().map(|(_, address)| *address));
        }
        Ok(!checks.approved.is_empty())
    }
}

#[derive(Debug)]
struct Guard(Mutex<Checks>);

#[derive(Debug)]
struct Checks {
    sources: Sources,
    approved: Vec<GroupRebuild>,
    /// Why the last attempt did not start.
    problem: Option<Fault>,
}

impl RebuildGuard for Guard {
    fn check(&self, first: &Membership, groups: &[GroupRebuild]) -> RebuildVerdict {
        let mut checks = self.0.lock();
        let outcome = groups.iter().try_for_each(|group| checks.approve(first, group));
        let (verdict, problem) = outcome.err().unzip();
        checks.problem = problem;
        verdict.unwrap_or(RebuildVerdict::Proceed)
    }
}

impl Checks {
    fn approve(
        &mut self,
        first: &Membership,
        rebuild: &GroupRebuild,
    ) -> Result<(), (RebuildVerdict, Fault)> {
        if self.approved.contains(rebuild) {
            return Ok(());
        }
        let GroupRebuild { group, membership, survivors } = rebuild;
        let access = self.sources.config.access();
        let mut replaced = 0;
        for (disk, address) in survivors {
            let node = status_at(*address, &access, FIRST).map_err(|error| {
                let problem = fault!(Unavailable,
                    "cannot rebuild {group}: {disk} at {} does not respond ({error})",
                    hosts::display(*address);
                    "start it, unless it was retired. Then the group needs the nodes named as \
                    lost");
                (RebuildVerdict::Wait, problem)
            })?;
            let Some(Status { position, incarnation, .. }) = node else { continue };
            replaced += usize::from(!first.knows(position, incarnation));
            // A node is declared lost with all its segments.
            if first.has_retired(position, incarnation) {
                return Err((RebuildVerdict::Refuse, refusal(*disk, *group, "the first group")));
            }
            // A replaced node may still be a member here, but only a current node can confirm that.
            if replaced == survivors.len() {
                let problem = fault!(Refused, "cannot rebuild from {disk} of {group}: according to \
                    the first group, the nodes of all survivors were replaced, so they may lack \
                    commits";
                    "start another member of {group}. If none is left, keep the writer running \
                    while you copy the data, or restore a backup");
                return Err((RebuildVerdict::Refuse, problem));
            }
        }
        let disks = Vec::from_iter(survivors.iter().map(|(disk, _)| *disk));
        let checked = self.sources.check(*group, membership, &disks);
        checked.map_err(|error| (RebuildVerdict::Refuse, error))?;
        self.approved.push(rebuild.clone());
        Ok(())
    }
}

fn refusal(disk: SegmentId, group: PgId, source: &str) -> Fault {
    fault!(Refused, "cannot rebuild from {disk} of {group}: according to {source} it was retired, \
        so it may lack commits";
        "start the current nodes in its place. With separate processes, list them under `members` \
        in the configuration")
}

/// Returns whether each membership has retired a member of the other.
fn conflict(one: &Membership, other: &Membership) -> bool {
    let retires = |own: &Membership, of: &Membership| {
        of.everyone().iter().any(|position| own.has_retired(position, of.incarnation(position)))
    };
    retires(one, other) && retires(other, one)
}

/// Records the newest membership that the `nodes` have of `group`, as a writer does. A failure is
/// only logged: the membership has taken effect.
pub(crate) fn record(config: &VolumeConfig, group: PgId, nodes: impl Iterator<Item = SocketAddr>) {
    let statuses = nodes.filter_map(|node| status_at(node, &config.access(), group).ok()?);
    let newest = statuses.max_by_key(|status| status.membership.epoch());
    let Some((home, newest)) = config.home.as_ref().zip(newest) else { return };
    if group != FIRST && !rebuild::was_rebuilt(&newest.membership) {
        return;
    }
    let stored = RealEnvironment::new().and_then(|mut env| {
        let known = member_record::load(&mut env, home, config.volume, group)?;
        if known.is_none_or(|known| member_record::succeeds(&newest.membership, &known.membership))
        {
            member_record::store(&mut env, home, config.volume, &newest);
        }
        Ok(())
    });
    if let Err(error) = stored {
        tracing::warn!(%error, "cannot record the members");
    }
}

/// Returns the status of the segment of `group` at `address`, if the node has one at any position.
pub(crate) fn status_at(
    address: SocketAddr,
    access: &Access,
    group: PgId,
) -> Result<Option<Status>, StatusError> {
    let ask = |position| status::ask(address, access, group, position, RESPONSE_TIMEOUT);
    match Position::new(0).map(ask).transpose() {
        Err(StatusError::Refused(HelloRefusal::WrongSegment { group: served, position })) => {
            (served == group).then(|| ask(position)).transpose()
        }
        other => other,
    }
}
