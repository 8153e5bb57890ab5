//! The members of a local cluster whose processes a supervisor has taken over.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::process::{Command, ExitStatus};

use quorate_volume::cluster_file::Member;

use super::member::LocalNode;
use super::process::{self, Running};
use super::{Cluster, ClusterError, Ended, ProcessRole, STANDBY, WRITER};

/// A [`Cluster`] that keeps its files and locks, but neither starts nor stops a process.
#[derive(Debug)]
pub struct Roster(Cluster);

impl Deref for Roster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl DerefMut for Roster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.0
    }
}

impl Roster {
    /// Separates `cluster` from its processes, which are returned by name.
    #[must_use]
    pub fn new(mut cluster: Cluster) -> (Self, BTreeMap<String, Running>) {
        let nodes = cluster.nodes.iter_mut().map(|node| (&*node.name, &mut node.running));
        let all = nodes.chain([(WRITER, &mut cluster.writer), (STANDBY, &mut cluster.standby)]);
        let processes: BTreeMap<String, Running> =
            all.filter_map(|(name, running)| Some((name.into(), running.take()?))).collect();
        let pids = processes.iter().map(|(name, running)| (name.clone(), running.id()));
        cluster.supervised = Some(pids.collect());
        (Self(cluster), processes)
    }

    /// Returns the storage nodes.
    pub fn nodes(&self) -> impl Iterator<Item = Member> {
        self.0.nodes.iter().map(LocalNode::recorded)
    }

    /// Returns whether automatic repairs are paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.0.repairs_paused
    }

    /// Returns whether the supervisor runs the process `name`.
    #[must_use]
    pub fn is_running(&self, name: &str) -> bool {
        self.0.supervised.iter().any(|pids| pids.contains_key(name))
    }

    /// Records the start or the exit of a process.
    pub fn set_pid(&mut self, name: &str, pid: Option<u32>) {
        let pids = self.0.supervised.get_or_insert_default();
        pids.remove(name);
        pids.extend(pid.map(|pid| (name.into(), pid)));
        self.0.record_processes();
    }

    /// Records that a node has responded, and so must have a log from now on.
    pub fn set_started(&mut self, name: &str) -> Result<(), ClusterError> {
        let ProcessRole::Node(position) = self.role(name)? else { return Ok(()) };
        self.0.record_start(position)
    }

    /// Returns a node whose log has been deleted.
    #[must_use]
    pub fn missing_log(&self) -> Option<String> {
        self.0.find_missing_log().map(|node| node.name.clone())
    }

    /// Returns the command that restarts the process `name`, unless its disk is lost.
    pub fn command(&mut self, name: &str) -> Result<Command, ClusterError> {
        let role = self.role(name)?;
        self.0.prepare_restart(role)?;
        Ok(process::command(&self.0.executable, role.kind(), &self.0.config(role)))
    }

    /// Describes the exit of a process.
    pub fn ended(&self, name: &str, status: ExitStatus) -> Result<Ended, ClusterError> {
        Ok(self.0.describe_exit(self.role(name)?, status))
    }

    fn role(&self, name: &str) -> Result<ProcessRole, ClusterError> {
        let role = self.0.everybody().find(|role| self.0.name(*role) == name);
        role.ok_or_else(|| ClusterError::Said { words: format!("{name} has left the cluster") })
    }
}
