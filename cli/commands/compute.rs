//! The flags for the sizes and the number of read replicas.

use clap::Args;
use quorate_postgres::instance::SizeRange;
use quorate_spec::compute::{ComputeChanges, CountRange, Optional};

type Size = Optional<SizeRange>;

#[derive(Args, Debug)]
pub(super) struct ReplicaSizeArgs {
    /// The size of all read replicas, or of the one with this name [default: unchanged; auto if
    /// new]
    ///
    /// With `auto`, all replicas have the size of the primary, or the named one has that of the
    /// others. The flag can be repeated.
    #[arg(long, value_name = "[NAME=]SIZE[..SIZE]|auto", value_parser = parse)]
    #[arg(allow_hyphen_values = true)]
    #[arg(help_heading = "Capacity")]
    replica_size: Vec<(Option<String>, Size)>,
    /// Add and remove read replicas with their load, such as 1..4 [default: unchanged; off if new]
    #[arg(long, value_name = "MIN..MAX|off", allow_hyphen_values = true)]
    #[arg(help_heading = "Capacity")]
    replica_count: Option<Optional<CountRange>>,
}

fn parse(text: &str) -> Result<(Option<String>, Size), String> {
    let (name, size) = text.split_once('=').unzip();
    Ok((name.map(|name| name.trim().into()), size.unwrap_or(text).parse()?))
}

impl ReplicaSizeArgs {
    /// Returns these changes, and that of the primary's `size`.
    pub(super) fn changes(&self, size: Option<Size>) -> ComputeChanges {
        let sizes = || self.replica_size.iter().cloned();
        ComputeChanges {
            size,
            replica_size: sizes().rfind(|(name, _)| name.is_none()).map(|(_, size)| size),
            replica_count: self.replica_count,
            replica_sizes: sizes().filter_map(|(name, size)| Some((name?, size))).collect(),
        }
    }
}
