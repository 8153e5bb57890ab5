//! `quorate cleanup`.

use std::io::{self, Write};

use clap::Args;
use indicatif::HumanBytes;
use quorate_operations::cleanup;

use super::args::DirArgs;
use crate::Outcome;
use crate::ui::{explained, print_json};

/// Remove the data of replaced storage nodes from this machine.
///
/// It first scrubs all nodes. Unless every protection group then has six intact copies, it removes
/// nothing and exits with 1. In a cluster of several machines, run it on each one.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate cleanup --dry-run")]
pub(crate) struct Cleanup {
    #[command(flatten)]
    dir: DirArgs,
    /// Only list the replaced nodes that have data
    #[arg(long)]
    dry_run: bool,
    /// Print JSON: one line for each node
    #[arg(long)]
    json: bool,
}

impl Cleanup {
    pub(crate) fn execute(self) -> Outcome {
        let nodes = cleanup::find(&self.dir)?;
        if !self.dry_run && !nodes.is_empty() {
            explained("scrubbing the nodes".into(), || cleanup::remove(&self.dir, &nodes))?;
        }
        if self.json {
            return nodes.iter().try_for_each(print_json);
        }
        if nodes.is_empty() {
            writeln!(io::stdout(), "no replaced node has data on this machine")?;
        }
        let outcome = if self.dry_run { "to remove" } else { "removed" };
        for node in nodes {
            writeln!(io::stdout(), "{}: {} {outcome}", node.node, HumanBytes(node.bytes))?;
        }
        Ok(())
    }
}
