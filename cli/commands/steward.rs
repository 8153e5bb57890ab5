//! `quorate steward`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_operations::repair_controller;

use crate::Outcome;
use crate::log::Log;

/// Monitor a cluster and automatically replace unreachable storage nodes.
///
/// This is the repair controller for a volume of separate processes. Run one per volume. It can be
/// killed at any time, and resumes when it is restarted. It replaces one node at a time, and none
/// while the volume has no write quorum.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate steward --config operator.toml --provide ./provide-node

PROGRAM provisions a replacement node. operations/provide-node is an example.
  Arguments: the address of the unreachable node, and the name of the new one, such as G1.
  Input:     the new node's node.toml. Fill in @ADDRESS@ and @DIRECTORY@, and add memory_mib,
             scrub_seconds or certificates as needed.
  Task:      start the node in the same zone as the old one, print its address, and exit.

PROGRAM must never start two nodes with the same name. If it gets a name again, it must print the
same address, or fail if that address is in the wrong zone.")]
pub(crate) struct Steward {
    /// A writer's configuration file for the volume
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// The program that starts a replacement node
    #[arg(long, value_name = "PROGRAM")]
    provide: PathBuf,
    /// How long a node must be unreachable before it is replaced. Allow for a reboot
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    #[arg(value_parser = super::values::seconds_in(2..=604_800))]
    after: u64,
    #[command(flatten)]
    pub(crate) log: Log,
}

impl Steward {
    pub(crate) fn execute(self) -> Outcome {
        Ok(repair_controller::run(&self.config, &self.provide, Duration::from_secs(self.after))?)
    }
}
