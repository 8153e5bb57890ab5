//! `quorate mount` and `quorate umount`.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use quorate_fs::files::{Reads, Syncs};
use quorate_instance::mount::{self, UserMount};
use quorate_volume::config_file::CACHE_MIB;

use super::args::TargetArgs;
use crate::Outcome;

#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
enum Fsync {
    /// Wait until all earlier writes are durable
    All,
    /// Wait only for directories and for files in `pg_wal`; for other files, rely on the volume
    /// preserving the order of writes
    Log,
}

/// Mount a volume as a file system, until Ctrl-C or `quorate umount`.
///
/// Every operation is one mini-transaction, so after any failure the files are consistent as of a
/// single instant. This process becomes the active writer. The cluster's writers become standbys,
/// and take over when it exits.
///
/// If another writer takes over, all file operations fail. A mount that is cut off from the nodes
/// stops answering within three seconds.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate mount /tmp/files
Then, in another terminal: cp -r documents /tmp/files

`sync /tmp/files` waits until all writes are durable. `sync` without arguments and `sync -f` do
not, because the kernel does not pass them to FUSE file systems.

A volume that holds raw pages from `quorate write` or `quorate load` cannot be mounted.")]
pub(crate) struct Mount {
    /// The mount point; it is created if it does not exist
    #[arg(value_name = "DIR")]
    at: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
    /// The size of the page cache, in MiB
    #[arg(long, value_name = "MIB", default_value_t = CACHE_MIB)]
    #[arg(value_parser = super::values::mebibytes::<usize>)]
    cache: usize,
    /// Take the volume over from another mount, whose users then get errors
    #[arg(long)]
    take_over: bool,
    /// What `fsync` waits for
    #[arg(long, value_name = "WHAT", default_value = "all")]
    fsync: Fsync,
    /// Confirm with three of six nodes before each read that this mount is not fenced
    ///
    /// Otherwise each confirmation is valid for three seconds, as it always is for names,
    /// attributes, and contents read with `mmap`, `sendfile` or `splice`.
    #[arg(long)]
    strict: bool,
}

impl Mount {
    pub(crate) fn execute(self) -> Outcome {
        let options = UserMount {
            at: self.at,
            cache_mib: self.cache,
            take_over: self.take_over,
            syncs: if self.fsync == Fsync::Log { Syncs::Log } else { Syncs::All },
            reads: if self.strict { Reads::Strict } else { Reads::Leased },
        };
        let was_mounted = mount::run(&self.target.target(), &options, |volume, at| {
            let at = at.display();
            writeln!(io::stdout(), "volume {volume} is mounted at {at}; Ctrl-C unmounts it")
        })?;
        if was_mounted {
            // The reader of this output may have exited.
            let _ = writeln!(io::stdout(), "unmounted; everything is durable");
        }
        Ok(())
    }
}

/// Unmount a volume, and wait until all writes are durable.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate umount /tmp/files")]
pub(crate) struct Umount {
    /// The mount point
    #[arg(value_name = "DIR")]
    at: PathBuf,
    /// Unmount even if programs use the mount; they then get errors
    #[arg(long)]
    force: bool,
}

impl Umount {
    pub(crate) fn execute(self) -> Outcome {
        Ok(mount::unmount(&self.at, self.force)?)
    }
}
