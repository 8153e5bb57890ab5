//! The repair controller, which replaces storage nodes that stay unreachable.
//!
//! Only the operator knows where a new node can run, so a provisioning program starts it. The rest
//! is the same as a manual repair. The only state is how long each node has been unreachable.

use std::fs::{self, File, TryLockError};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use quorate_core::geometry::Added;
use quorate_core::id::{Position, SegmentId};
use quorate_plane::SOUND;
use quorate_plane::healing::{Grace, Healer, NodeView, Remedy, StorageView, VolumeView};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use quorate_runtime::tls::{Access, Transport};
use quorate_spec::poll::poll_until;
use quorate_spec::{Result, bail};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::config_file::WriterFile;
use quorate_volume::membership::in_flight;
use quorate_wire::config::FIRST;
use quorate_wire::placement::Place;
use quorate_wire::wire::members::{GroupMembers, MemberView};

use crate::repair::{self, Goal, NodeProvisioner, Progress, ReplacementError, Task};

/// How long a writer may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the provisioning program may run. It may have to create a machine.
const PROVISION_TIMEOUT: Duration = Duration::from_secs(600);

/// A replacement that takes longer is logged as unfinished, and then resumed.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(3600);

/// Monitors the volume of the writer configuration `config`, and replaces each node that has been
/// unreachable for `after` by one that `program` starts. Returns only if it cannot start.
///
/// # Errors
/// The configuration, the certificates or the program are unusable, or another controller uses the
/// same configuration file.
pub fn run(config: &Path, program: &Path, after: Duration) -> Result<()> {
    let (volume, writer) = WriterFile::load(config)?;
    let access = volume.access();
    access.transport.check()?;
    let is_program = |it: fs::Metadata| it.is_file() && it.permissions().mode() & 0o111 != 0;
    if !fs::metadata(program).is_ok_and(is_program) {
        let program = program.display();
        bail!(Invalid, "the provisioning program {program} is not an executable file");
    }
    let lock = File::open(config)?;
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        bail!(Conflict, "another steward is already running with {}", config.display());
    }
    let mut controller = Controller {
        writers: [writer].into_iter().chain(WriterFile::others(config)?).collect(),
        access,
        program: std::path::absolute(program)?,
        after,
        clock: Clock::start(),
        healer: Healer::new(Grace { lost: after, unreachable: after }),
        remedy: Remedy::Wait,
        polled: Timestamp::default(),
        started: None,
        has_begun: false,
    };
    tracing::info!(seconds = after.as_secs(), "monitoring for unreachable nodes");
    let mut logged = None;
    loop {
        let error = controller.reconcile().err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != logged) {
            tracing::warn!(%error, "repair cannot proceed");
        }
        logged = error;
        thread::sleep(POLL_INTERVAL);
    }
}

struct Controller {
    writers: Vec<SocketAddr>,
    access: Access,
    program: PathBuf,
    after: Duration,
    clock: Clock,
    healer: Healer<Position>,
    /// The healer's decision at the last poll.
    remedy: Remedy<Position>,
    polled: Timestamp,
    /// The node that the program has started, until it joins.
    started: Option<Started>,
    /// Whether a replacement that this process started is unfinished.
    has_begun: bool,
}

/// A replacement node for `old`.
#[derive(Clone, Copy)]
struct Started {
    old: Position,
    new: SegmentId,
    address: SocketAddr,
    at: Timestamp,
}

impl Controller {
    /// Polls the volume and carries out the repair that it needs, if any.
    fn reconcile(&mut self) -> Result<()> {
        let (first, further) = self.poll()?;
        if !first.can_write() && in_flight(&first.membership).is_none() {
            bail!(
                Unavailable,
                "no node can be replaced without a write quorum: start the stopped nodes, or see \
                 `quorate repair --lost`"
            );
        }
        let Some(goal) = self.goal(&first, &further) else {
            self.has_begun = false;
            return Ok(());
        };
        self.has_begun = true;
        let task = Task { group: FIRST, goal, patience: REPAIR_TIMEOUT };
        let outcomes = repair::run_all(self, task, &mut |group, progress| {
            if let Progress::Begun(change) | Progress::Found(change) = progress {
                let (old, new) = (change.old, change.new);
                tracing::info!(group = group.get(), %old, %new, "replacing segment");
            }
        })?;
        for (group, outcome) in outcomes {
            let Some((old, new)) = outcome.change.map(|it| (it.old, it.new)) else { continue };
            if outcome.is_reverted {
                tracing::warn!(group = group.get(), %old, %new, "replacement reverted");
            } else {
                tracing::info!(group = group.get(), %old, %new, "segment replaced");
            }
        }
        Ok(())
    }

    /// Returns the first group and the groups added by growth, and consults the healer.
    fn poll(&mut self) -> Result<(GroupMembers, Vec<GroupMembers>), ReplacementError> {
        let response = self.connect().and_then(|mut client| {
            Ok((client.welcome().geometry.grown(Added::NONE), client.members()?.groups))
        });
        let first = response.as_ref().ok().and_then(|(_, groups)| groups.first());
        let members = first.into_iter().flat_map(|first| &first.members);
        let node = |member: &MemberView| NodeView {
            name: member.position,
            trouble: None,
            must_leave: false,
            has_room: first.is_some_and(|first| {
                first.membership.quorums().members().contains(member.position)
            }),
        };
        let volume = first.map(|first| VolumeView {
            members: members.clone().map(|member| (member.position, member.is_up)).collect(),
            is_blocked: !first.can_write(),
            is_short: false,
        });
        let nodes = members.map(node).collect();
        let storage = StorageView { nodes, volume, is_paused: false, is_busy: false };
        let now = self.clock.now();
        self.remedy = self.healer.step(SOUND, now.since(self.polled), &storage);
        self.polled = now;
        let (created, groups) = response?;
        let mut groups = groups.into_iter();
        let first = groups.next().ok_or(ReplacementError::NoGroup)?;
        self.started.take_if(|it| first.membership.knows(it.new.position, it.new.incarnation));
        Ok((first, groups.filter(|it| !created.has(it.group)).collect()))
    }

    /// Returns whether a repair is needed, and of which node. [`repair::run_all`] orders the work.
    fn goal(&self, first: &GroupMembers, further: &[GroupMembers]) -> Option<Goal> {
        if let Some((_, change)) = in_flight(&first.membership) {
            if self.healer.is_overdue(&change.new.position) {
                return Some(Goal::Revert);
            }
            // An operator may have paused the replacement of a healthy node.
            let is_ours = self.has_begun || self.healer.is_down(&change.old.position);
            return is_ours.then_some(Goal::Replace(Some(change.old.position)));
        }
        let node = |it: &MemberView| first.members.iter().find(|node| node.address == it.address);
        let has_lost_replacement = |group: &GroupMembers| {
            let new = in_flight(&group.membership).map(|(_, change)| change.new.position);
            let joins = group.members.iter().find(|it| Some(it.position) == new);
            joins.and_then(node).is_some_and(|node| self.healer.is_overdue(&node.position))
        };
        if further.iter().any(has_lost_replacement) {
            return Some(Goal::Revert);
        }
        let members = first.membership.quorums().members();
        // A node that was started joins even if the old one is back: its name is the next one.
        let owed = self.started.map(|it| it.old).filter(|old| members.contains(*old));
        let due = if let Remedy::Replace(due) = self.remedy { Some(due) } else { None };
        if let Some(gone) = owed.or(due) {
            return Some(Goal::Replace(Some(gone)));
        }
        let is_half_done =
            repair::left_behind(first, further).any(|it| self.has_begun || !it.is_up);
        (is_half_done && first.members.iter().all(|member| member.is_up))
            .then_some(Goal::Replace(None))
    }

    /// Returns the `node.toml` of a node that joins `group`.
    fn template(&mut self, group: &GroupMembers, new: SegmentId) -> Result<String, ClientError> {
        let geometry = self.connect()?.welcome().geometry.grown(Added::NONE);
        let (position, incarnation) = (new.position.index(), new.incarnation.get());
        let known = group.members.iter().filter_map(|it| {
            Some((it.position.index(), it.incarnation.get(), hosts::display(it.address?)))
        });
        let members = known.chain([(position, incarnation, "@ADDRESS@".into())]);
        let members = members.map(|(position, disk, address)| {
            format!(
                "  {{ position = {position}, incarnation = {disk}, address = \"{address}\" }},\n"
            )
        });
        Ok(format!(
            "volume = \"{}\"\ngroups = {}\ngroup_pages = {}\ngroup = 0\nposition = {position}\n\
             incarnation = {incarnation}\ndirectory = \"@DIRECTORY@\"\nlisten = \"@ADDRESS@\"\n\
             plain = {}\nmembers = [\n{}]\n",
            self.access.volume,
            geometry.groups_count(),
            geometry.group_pages(),
            matches!(self.access.transport, Transport::Plain),
            members.collect::<String>()
        ))
    }

    /// Returns the address at which the program has started `new`. If that fails or the node stays
    /// unreachable, the timer of `old` restarts, so that other nodes get their turn.
    fn start(
        &mut self,
        group: &GroupMembers,
        (old, gone): (Position, SocketAddr),
        new: SegmentId,
    ) -> Result<SocketAddr, ReplacementError> {
        let problem = match self.started.filter(|it| (it.old, it.new) == (old, new)) {
            Some(it) if self.clock.now().since(it.at) < self.after => return Ok(it.address),
            Some(it) => format!("the writer cannot reach {new} at {}", it.address),
            None if !self.healer.is_overdue(&old) => {
                return Err(ReplacementError::Unprovided(format!("{old} may be reachable again")));
            }
            None => {
                let name = format!("{}{}", new.position, new.incarnation.get());
                let file = self.template(group, new)?;
                let shown = hosts::display(gone);
                tracing::warn!(old = %shown, new = %name, "provisioning a replacement node");
                match provision(&self.program, gone, &name, &file) {
                    Ok(address) => {
                        self.started = Some(Started { old, new, address, at: self.clock.now() });
                        return Ok(address);
                    }
                    Err(error) => format!("{} failed: {error}", self.program.display()),
                }
            }
        };
        self.started = None;
        self.healer.postpone(&old);
        Err(ReplacementError::Unprovided(problem))
    }
}

impl NodeProvisioner for Controller {
    fn access(&self) -> Option<Access> {
        Some(self.access.clone())
    }

    fn connect(&mut self) -> Result<Client, ClientError> {
        Client::connect_any(&self.writers, &self.access, RESPONSE_TIMEOUT)
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        let (first, _) = self.poll()?;
        let address = |position| first.members.iter().find(|it| it.position == position)?.address;
        let address = match (address(new.position), address(old)) {
            (Some(_), _) if self.healer.is_overdue(&new.position) => {
                return Err(ReplacementError::Unprovided(format!("{new} is unreachable too")));
            }
            (Some(joined), _) => joined,
            (None, Some(gone)) => self.start(&first, (old, gone), new)?,
            (None, None) => return Err(ReplacementError::NoMember { position: old }),
        };
        Ok(Place { incarnation: new.incarnation, revision: 0, address })
    }

    /// A removed node that returns logs that it is no longer a member.
    fn retire(&mut self, _keep: &[SegmentId]) -> Result<(), ReplacementError> {
        Ok(())
    }
}

/// Runs the provisioning program and returns the address that it prints.
fn provision(program: &Path, old: SocketAddr, name: &str, file: &str) -> Result<SocketAddr> {
    let mut command = Command::new(program);
    command.args([&hosts::display(old), name]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn()?;
    // The program may not read its input.
    let _ = child.stdin.take().map(|mut input| input.write_all(file.as_bytes()));
    let output = BufReader::new(child.stdout.take().ok_or("cannot read its output")?);
    let (sender, printed) = mpsc::channel();
    // The node that it starts may keep its output open.
    thread::spawn(move || {
        for line in output.lines().map_while(Result::ok) {
            let _ = line.trim().parse().map(|address: SocketAddr| sender.send(address));
        }
    });
    poll_until(PROVISION_TIMEOUT, || !matches!(child.try_wait(), Ok(None)));
    child.kill()?;
    let status = child.wait()?;
    if !status.success() {
        return Err(status.to_string().into());
    }
    Ok(printed
        .recv_timeout(POLL_INTERVAL)
        .map_err(|_| "it printed no address such as 10.0.3.1:7003")?)
}
