//! Finds the processes of a primary that send WAL, to read replicas or out of the cluster.

use std::collections::{HashMap, HashSet};
use std::fs;

use quorate_fs::clients::command_line;
use rustix::process::Pid;

use crate::Server;
use crate::orphans::{OWN_WAL_SENDER, WAL_SENDER};

/// How many polls examine a new process. It has its title only once it has read the startup packet.
const POLLS_MAX: u32 = 4;

/// Watches the children of a primary. Process titles cost no connection, unlike a query.
#[derive(Debug, Default)]
pub struct WalSenders {
    /// How often each child has been examined.
    polls: HashMap<u32, u32>,
    /// The WAL senders of other roles than Quorate's.
    external: HashSet<u32>,
}

impl WalSenders {
    /// Returns the WAL senders of replicas that `server` has started since the last call.
    pub fn poll(&mut self, server: &Server) -> Vec<Pid> {
        let postmaster = server.pid();
        let children = fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children"));
        let (known, mut found) = (std::mem::take(&mut self.polls), Vec::new());
        for child in children.unwrap_or_default().split(' ').flat_map(str::parse::<u32>) {
            let mut polls = known.get(&child).copied().unwrap_or(0);
            if polls < POLLS_MAX {
                polls += 1;
                let line = command_line(child);
                let has = |title: &[u8]| line.windows(title.len()).any(|part| part == title);
                if has(OWN_WAL_SENDER) {
                    found.extend(Pid::from_raw(child.cast_signed()));
                    polls = POLLS_MAX;
                } else if has(WAL_SENDER) {
                    self.external.insert(child);
                    polls = POLLS_MAX;
                }
            }
            self.polls.insert(child, polls);
        }
        self.external.retain(|child| self.polls.contains_key(child));
        found
    }

    /// Returns whether the last poll found a WAL sender for something outside the cluster.
    #[must_use]
    pub fn has_external(&self) -> bool {
        !self.external.is_empty()
    }
}
