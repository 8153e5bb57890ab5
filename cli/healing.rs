//! What `quorate up` does about processes that end by themselves, and disks that are lost.
//!
//! A process that has ended is started again, after a pause that grows with each time. A node whose
//! disk is lost, or that ends again and again, is replaced by a new one: by `quorate repair`, in a
//! process of its own, exactly as a person would. If too many end, they are started all the same: a
//! repair needs a write quorum of the others.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_core::quorum::QuorumSet;
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::{
    Cluster, ClusterError, ClusterFile, STANDBY, WRITER, is_being_repaired,
};
use quorate_node::steward::is_short;
use quorate_node::wire::members::GroupMembers;

/// How long a process is left alone after it has ended for the first time.
const PAUSE_MIN: Duration = Duration::from_millis(200);

/// How long a writer that has stepped down is left alone. Who stands by waits for up to a second
/// for a node that has just stopped answering; one that starts anew doesn't, and would be first.
const HANDOVER: Duration = Duration::from_millis(1500);

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Who has run so long is well: the next pause is the shortest one again.
const WELL_AFTER: Duration = Duration::from_secs(60);

/// A node that has ended so often in a row is replaced, if enough others are well.
const STARTS_MAX: u32 = 6;

/// The longest restart delay of a node while too few nodes run for a write quorum.
const PAUSE_MAX_WITHOUT_QUORUM: Duration = Duration::from_secs(1);

/// How often to look whether a node that another process runs has ended, or one has lost its log.
const LOOK: Duration = Duration::from_secs(2);

/// How long after a repair that came to nothing the next one begins.
const REPAIR_AGAIN: Duration = Duration::from_secs(10);

/// How often to ask the writer who the members of its groups are.
const ASK: Duration = Duration::from_secs(5);

/// How long it may take to answer: everything else waits for that.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// What has happened, for whoever watches.
#[derive(Debug)]
pub(crate) enum Healed {
    /// This process runs again.
    Started(String),
    /// This process can't be started now.
    Failed(String, ClusterError),
    /// The log of this node is gone while it ran: it was ended.
    Forgetful(String),
    /// This node is being replaced.
    Replacing(String),
    /// Somebody has opened the volume without lost nodes, and has not let new ones join.
    Resumed,
    /// The disks of these nodes are lost, and the others are too few to write without them.
    Beyond(Vec<String>),
}

/// The processes that aren't well, and what is done about them.
#[derive(Debug)]
pub(crate) struct Healing {
    clock: Clock,
    /// Whether somebody wants everything to stay as it is.
    is_paused: bool,
    patients: Vec<Patient>,
    repair: Option<Repair>,
    /// The nodes of which it was said that the others can't write without them.
    beyond: Vec<String>,
    /// How the groups were when the writer was last asked, if it answered.
    groups: Option<Groups>,
    asked: Moment,
}

/// How the groups are.
#[derive(Clone, Debug)]
struct Groups {
    /// Whether those who answer are too few to write in one of them.
    is_blocked: bool,
    /// Whether they were the time before too: it takes longer than to start a process again.
    is_stuck: bool,
    /// Whether new nodes are to join one of them, and nobody sees to it.
    is_short: bool,
    /// Where their members are.
    members: Vec<SocketAddr>,
}

impl Groups {
    fn ask(directory: &Path, was_blocked: bool) -> Option<Self> {
        let file = ClusterFile::load(directory).ok()??;
        let groups = file.connect(ANSWER_MAX).ok()?.members().ok()?.groups;
        let is_blocked = !groups.iter().all(GroupMembers::can_write);
        let is_short = groups.iter().any(|of| is_short(&of.membership));
        let members = groups.iter().flat_map(|of| &of.members);
        let members = members.filter_map(|member| member.address).collect();
        Some(Self { is_blocked, is_stuck: is_blocked && was_blocked, is_short, members })
    }
}

#[derive(Debug)]
struct Patient {
    name: String,
    /// How often it was started in a row.
    starts: u32,
    /// When it is started next; `None` while it runs.
    due: Option<Moment>,
    /// When it was last started.
    since: Moment,
    /// Whether its disk is lost.
    has_no_disk: bool,
    /// Whether a new node is to help, as far as is known.
    is_lost: bool,
}

impl Patient {
    fn new(name: &str, now: Moment) -> Self {
        let name = name.to_string();
        Self { name, starts: 0, due: None, since: now, has_no_disk: false, is_lost: false }
    }

    fn pause(&self) -> Duration {
        PAUSE_MIN.saturating_mul(1 << self.starts.min(16)).min(PAUSE_MAX)
    }
}

/// A repair under way.
#[derive(Debug)]
struct Repair {
    name: String,
    /// It ends when the pipe to its input closes, so with this process however that ends.
    process: Child,
}

impl Drop for Repair {
    /// It can be interrupted at any time: the next one goes on with what it finds.
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Healing {
    pub(crate) fn new(is_paused: bool) -> Self {
        let clock = Clock::start();
        let asked = clock.now();
        Self {
            clock,
            is_paused,
            patients: Vec::new(),
            repair: None,
            beyond: Vec::new(),
            groups: None,
            asked,
        }
    }

    /// Leaves everything as it is from now on, or goes on.
    pub(crate) fn pause(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        if is_paused {
            self.repair = None;
        }
    }

    /// Takes that there is a new node called `name`, which has nothing to do with one that was lost
    /// and had that name.
    pub(crate) fn provided(&mut self, name: &str) {
        self.patients.retain(|patient| patient.name != name);
    }

    /// Takes that the process `name` has ended by itself; returns when it is started again, or
    /// replaced if it `has_no_disk` any more.
    pub(crate) fn ended(&mut self, name: &str, has_no_disk: bool) -> Option<Duration> {
        let now = self.clock.now();
        let known = self.patients.iter().position(|patient| patient.name == name);
        let mut patient = match known {
            Some(index) => self.patients.swap_remove(index),
            None => Patient::new(name, now),
        };
        patient.has_no_disk |= has_no_disk;
        if now.since(patient.since) >= WELL_AFTER {
            patient.starts = 0;
        }
        let pause = if patient.has_no_disk { Duration::ZERO } else { patient.pause() };
        patient.due = Some(now.after(pause));
        self.patients.push(patient);
        // A writer is no part of the quorum, and restarting it early does not restore one.
        let nodes = self.patients.iter_mut().filter(|it| ![STANDBY, WRITER].contains(&&*it.name));
        let mut due: Vec<&mut Moment> = nodes.filter_map(|patient| patient.due.as_mut()).collect();
        let quorums = QuorumSet::AURORA;
        if quorums.members().saturating_sub(due.len()) < quorums.write() {
            let latest = now.after(PAUSE_MAX_WITHOUT_QUORUM);
            due.iter_mut().for_each(|due| **due = latest.min(**due));
        }
        let own = self.patients.last().and_then(|it| it.due).map_or(pause, |due| due.since(now));
        (!self.is_paused).then_some(own)
    }

    /// Takes that the writer `name` has ended for the one that stands by to take its place, which
    /// is no failure, however often; returns when it is started again. If this repeats in a loop,
    /// the writers' own back-off limits how often they open the volume.
    pub(crate) fn stepped_down(&mut self, name: &str) -> Option<Duration> {
        let now = self.clock.now();
        self.patients.retain(|patient| patient.name != name);
        self.patients.push(Patient { due: Some(now.after(HANDOVER)), ..Patient::new(name, now) });
        (!self.is_paused).then_some(HANDOVER)
    }

    /// Returns how long there is nothing to do, unless something happens.
    pub(crate) fn pause_left(&self) -> Option<Duration> {
        if self.is_paused {
            return None;
        }
        let due = self.patients.iter().filter_map(|patient| {
            // The end of the repair under way comes as a signal.
            if patient.is_lost && self.repair.is_some() { None } else { patient.due }
        });
        let now = self.clock.now();
        due.min().map(|due| due.since(now)).into_iter().chain([LOOK]).min()
    }

    /// Does what is due.
    pub(crate) fn treat(
        &mut self,
        cluster: &mut Cluster,
        directory: &Path,
        is_json: bool,
    ) -> Result<Vec<Healed>, Box<dyn Error>> {
        let mut healed = Vec::new();
        let now = self.clock.now();
        self.look_at_repair(now)?;
        if self.is_paused {
            return Ok(healed);
        }
        for name in cluster.take_back()? {
            self.ended(&name, false);
        }
        if self.repair.is_none()
            && self.patients.iter().all(|patient| patient.due.is_none())
            && let Some(name) = cluster.end_forgetful()?
        {
            self.ended(&name, true);
            healed.push(Healed::Forgetful(name));
        }
        let is_at_work = self.repair.is_none() && is_being_repaired(directory)?;
        let is_busy = self.repair.is_some() || is_at_work;
        let repaired = self.repair.as_ref().map(|repair| repair.name.clone());
        let is_ailing = |patient: &&Patient| {
            let is_well = patient.due.is_none() && now.since(patient.since) >= WELL_AFTER;
            !is_well && cluster.address_of(&patient.name).is_some()
        };
        let ailing = self.patients.iter().filter(is_ailing).count();
        let quorums = QuorumSet::AURORA;
        let can_repair = quorums.members().saturating_sub(ailing) >= quorums.write();
        let beyond = self.find_beyond(cluster, directory);
        if self.beyond != beyond {
            self.beyond.clone_from(&beyond);
            healed.extend((!beyond.is_empty()).then_some(Healed::Beyond(beyond)));
        }
        let is_beyond = !self.beyond.is_empty();
        let is_short = self.groups.as_ref().is_some_and(|groups| groups.is_short);
        if is_beyond {
            // It can't come to anything, and keeps a person from doing what helps.
            self.repair = None;
        }
        let mut repair = None;
        self.patients.retain_mut(|patient| {
            if patient.due.is_none_or(|due| due > now) {
                return true;
            }
            let is_worn = patient.starts >= STARTS_MAX && can_repair;
            let is_repaired = repaired.as_ref() == Some(&patient.name);
            // One disk that is put back is enough, and nobody can be replaced before.
            patient.is_lost = !is_beyond
                && cluster.address_of(&patient.name).is_some()
                && (patient.has_no_disk || is_worn || is_repaired);
            if patient.is_lost {
                if !is_short && !is_busy && repair.is_none() {
                    repair = Some(patient.name.clone());
                }
                if is_at_work || is_short {
                    patient.due = Some(now.after(LOOK));
                }
                return true;
            }
            patient.starts = patient.starts.saturating_add(1);
            patient.since = now;
            patient.due = None;
            match cluster.revive(&patient.name) {
                // It was replaced meanwhile.
                Ok(false) => return false,
                Ok(true) => {
                    patient.has_no_disk = false;
                    healed.push(Healed::Started(patient.name.clone()));
                }
                Err(ClusterError::DiskLost { .. }) if is_beyond && patient.has_no_disk => {
                    patient.starts = 0;
                    patient.due = Some(now.after(PAUSE_MAX_WITHOUT_QUORUM));
                }
                Err(error) => {
                    patient.has_no_disk = matches!(error, ClusterError::DiskLost { .. });
                    let pause = if patient.has_no_disk { Duration::ZERO } else { patient.pause() };
                    patient.due = Some(now.after(pause));
                    healed.push(Healed::Failed(patient.name.clone(), error));
                }
            }
            true
        });
        if let Some(name) = repair {
            // Whatever comes of it: this is not tried again at once.
            self.put_off(&name, now);
            let process = repair_by(&name, directory, is_json)?;
            self.repair = Some(Repair { name: name.clone(), process });
            healed.push(Healed::Replacing(name));
        } else if is_short && !is_busy && !is_beyond && self.is_still_short(directory) {
            let process = repair_by("", directory, is_json)?;
            self.repair = Some(Repair { name: String::new(), process });
            self.groups = None;
            healed.push(Healed::Resumed);
        }
        Ok(healed)
    }

    /// Asks once more: whoever saw to it may have ended since.
    fn is_still_short(&mut self, directory: &Path) -> bool {
        let was_blocked = self.groups.as_ref().is_some_and(|groups| groups.is_blocked);
        self.groups = Groups::ask(directory, was_blocked);
        self.groups.as_ref().is_some_and(|groups| groups.is_short)
    }

    /// Returns the nodes whose disks are lost, if the others can't write without them. Only a
    /// person can know whether they come back.
    fn find_beyond(&mut self, cluster: &Cluster, directory: &Path) -> Vec<String> {
        let lost = self
            .patients
            .iter()
            .filter(|it| it.has_no_disk && cluster.address_of(&it.name).is_some());
        let mut lost: Vec<String> = lost.map(|patient| patient.name.clone()).collect();
        let quorums = QuorumSet::AURORA;
        let are_few = quorums.members().saturating_sub(lost.len()) < quorums.write();
        if are_few || self.clock.now().since(self.asked) >= ASK {
            let was_blocked = self.groups.as_ref().is_some_and(|groups| groups.is_blocked);
            self.groups = Groups::ask(directory, was_blocked);
            self.asked = self.clock.now();
        }
        // The volume may go on without them already, or a group have had fewer than six.
        if let Some(groups) = &self.groups {
            let is_member = |name: &String| {
                let address = cluster.address_of(name);
                address.is_some_and(|address| groups.members.contains(&address))
            };
            lost.retain(is_member);
        }
        let is_beyond = match &self.groups {
            Some(groups) => groups.is_stuck || (are_few && groups.is_blocked),
            None => are_few,
        };
        if !is_beyond {
            lost.clear();
        }
        lost.sort_unstable();
        lost
    }

    fn put_off(&mut self, name: &str, now: Moment) {
        if let Some(patient) = self.patients.iter_mut().find(|patient| patient.name == name) {
            patient.due = Some(now.after(REPAIR_AGAIN));
        }
    }

    /// Sees to it that a repair that has ended is followed by what it asks for.
    fn look_at_repair(&mut self, now: Moment) -> Result<(), Box<dyn Error>> {
        let Some(repair) = &mut self.repair else { return Ok(()) };
        let Some(status) = repair.process.try_wait()? else { return Ok(()) };
        let name = std::mem::take(&mut repair.name);
        self.repair = None;
        if status.success() {
            self.patients.retain(|patient| patient.name != name);
        } else {
            self.put_off(&name, now);
        }
        Ok(())
    }
}

/// Starts `quorate repair` for the node `name`; without one, for whatever there is to do.
fn repair_by(name: &str, directory: &Path, is_json: bool) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["repair", "--leashed", "--dir"]).arg(directory);
    command.args((!name.is_empty()).then_some(name)).stdin(Stdio::piped());
    if is_json {
        command.arg("--json");
    }
    command.spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new node may get the name of a lost one whose directory is gone. Taken for that, it was
    /// replaced in its turn.
    #[test]
    fn a_new_node_is_not_ill_for_having_an_old_name() {
        let mut healing = Healing::new(false);
        assert_eq!(healing.pause_left(), Some(LOOK));
        healing.ended("a1", true);
        healing.ended("a2", true);
        assert_eq!(healing.pause_left(), Some(Duration::ZERO));
        healing.provided("a1");
        let left: Vec<&str> =
            healing.patients.iter().map(|patient| patient.name.as_str()).collect();
        assert_eq!(left, ["a2"]);
    }

    /// Returns the restart delay of a process that has just crashed for the tenth time in a row.
    fn crash_repeatedly(healing: &mut Healing, name: &str) -> Option<Duration> {
        healing.ended(name, false);
        healing.patients.iter_mut().filter(|it| it.name == name).for_each(|it| it.starts = 9);
        healing.ended(name, false)
    }

    #[test]
    fn only_nodes_count_towards_a_lost_quorum_and_restart_early() {
        let mut healing = Healing::new(false);
        for name in [WRITER, STANDBY, "a1", "a2"] {
            assert_eq!(crash_repeatedly(&mut healing, name), Some(PAUSE_MAX), "{name}");
        }
        assert_eq!(crash_repeatedly(&mut healing, "b1"), Some(PAUSE_MAX_WITHOUT_QUORUM));
        assert_eq!(crash_repeatedly(&mut healing, WRITER), Some(PAUSE_MAX));
    }
}
