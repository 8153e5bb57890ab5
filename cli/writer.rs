//! `quorate writer`.

use std::error::Error;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_core::rules::{Bug, Rules, Seeded, Sound};
use quorate_node::config::file::WriterFile;
use quorate_node::env::Environment;
use quorate_node::env::real::{RealEnvironment, RealWaker};
use quorate_node::tls::FOLDER;
use quorate_node::volume::{VolumeConfig, VolumeError};
use quorate_node::writer::{WriterError, WriterProcess};

use crate::ending::{self, Ending};
use crate::log::Log;
use crate::{Outcome, mount, mutant, priority, remote, up};

/// Open a volume, taking it over from whoever has it, and serve clients until SIGINT or SIGTERM.
///
/// A writer that another one overtakes answers every request with that, and ends with exit code 1.
/// With `standby = true` in its configuration it stands by instead, from its start on, while
/// another writer has the volume, and takes that one's place when it is gone.
///
/// After 32 openings in quick succession, a writer delays the next ones by up to five minutes.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate writer --config quorate-data/writer/writer.toml

The keys of the file: volume (its name, hexadecimal), listen (an address for clients), segments (the
addresses of the volume's segments: a list for each group, by position), patience_seconds (how long
the recovery may take; 60 unless it says otherwise), backtrack_window_lsns (how far back the volume
can go), standby (true: wait while another writer has the volume), writers (where the volume's other
writer processes listen: commands ask whoever has it), members (segments that joined later),
certificates (a folder), plain (true: no TLS), mount
(a table: at, a directory for the volume's files; cache_mib; postgres, true to run a server on
them).")]
pub(crate) struct WriterArguments {
    /// The writer's configuration, in TOML
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// End when standard input is closed: whoever starts a writer so takes it along
    #[arg(long)]
    leashed: bool,
    /// Let clients of the database on other machines connect at this address, by TLS, while this
    /// process runs its server. They are shown `postgres.pem` in the folder of certificates
    #[arg(long, value_name = "ADDRESS")]
    postgres: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) log: Log,
    /// Take the volume over at the start, also with `standby = true`, or when only the reserve of
    /// its history is left
    #[arg(long)]
    take_over: bool,
    /// Run with this seeded bug
    #[arg(long, value_name = "BUG", value_parser = mutant::parse, hide = true)]
    mutant: Option<Bug>,
}

impl WriterArguments {
    pub(crate) fn execute(self) -> Outcome {
        let takes_over = self.take_over;
        self.run().map_err(|error| {
            if takes_over || !is_history_full(&*error) {
                return error;
            }
            format!("{error}. Hint: `--take-over` opens the volume from that reserve").into()
        })
    }

    fn run(self) -> Outcome {
        let mounted = WriterFile::mount(&self.config)?;
        if self.postgres.is_some() && !mounted.as_ref().is_some_and(|it| it.postgres) {
            return Err(format!(
                "{} runs no PostgreSQL whose clients could connect: its table `mount` needs \
                 `postgres = true`",
                self.config.display()
            )
            .into());
        }
        if let Some(mounted) = mounted {
            let (config, listen) = self.load()?;
            if let Some(address) = self.postgres {
                let home = self.config.parent().unwrap_or(Path::new("."));
                let file: WriterFile = toml::from_str(&fs::read_to_string(&self.config)?)?;
                // Where the writer's own certificate is.
                let above = home.join("..").join(FOLDER);
                let folder = match file.certificates {
                    Some(folder) => home.join(folder),
                    None if !home.join(FOLDER).exists() && above.exists() => above,
                    None => home.join(FOLDER),
                };
                remote::follow(address, mounted.at.with_file_name("sockets"), folder)?;
            }
            let port = self.postgres.map(|address| address.port());
            return mount::serve(config, listen, &mounted, &self.config, self.leashed, port);
        }
        match self.mutant {
            Some(bug) => {
                mutant::warn(bug);
                self.serve(Seeded(bug))
            }
            None => self.serve(Sound),
        }
    }

    /// Returns what the configuration says, and where to listen.
    fn load(&self) -> Result<(VolumeConfig, SocketAddr), Box<dyn Error>> {
        let (config, listen) = WriterFile::load(&self.config)?;
        up::warn_if_plain(&config.transport);
        config.transport.check()?;
        Ok((VolumeConfig { takes_over: self.take_over, ..config }, listen))
    }

    fn serve<R: Rules>(self, rules: R) -> Outcome {
        priority::go_early();
        let (mut config, listen) = self.load()?;
        let environment = RealEnvironment::over(config.transport.clone())?;
        let ending = ending::watch(self.leashed, environment.waker())?;
        let mut next = Some(environment);
        loop {
            let environment = match next.take() {
                Some(environment) => environment,
                None => RealEnvironment::over(config.transport.clone())?,
            };
            ending.wake_instead(environment.waker());
            let is_standby = config.is_standby;
            let ended = serve_once(rules, environment, config.clone(), listen, &ending);
            match ended {
                Err(WriterError::Volume(
                    error @ (VolumeError::Overtaken { .. } | VolumeError::Unavailable(_)),
                )) if is_standby => {
                    config.takes_over = false;
                    tracing::warn!("{error}. This one stands by");
                }
                ended => {
                    ended?;
                    tracing::info!("the writer has ended; whoever stands by takes its place");
                    return Ok(());
                }
            }
        }
    }
}

fn is_history_full(error: &(dyn Error + 'static)) -> bool {
    matches!(error.downcast_ref(), Some(VolumeError::HistoryFull))
        || matches!(error.downcast_ref(), Some(WriterError::Volume(VolumeError::HistoryFull)))
}

/// Stands by if it is to, opens the volume, and serves clients until that is over.
fn serve_once<R: Rules>(
    rules: R,
    environment: RealEnvironment,
    config: VolumeConfig,
    listen: SocketAddr,
    ending: &Ending<RealWaker>,
) -> Result<(), WriterError> {
    let volume = config.volume;
    let stands_by = config.is_standby && !config.takes_over;
    let mut writer = WriterProcess::start_under(rules, environment, config, listen)?;
    if stands_by {
        tracing::info!(%volume, address = %listen, "this one stands by");
    } else {
        tracing::info!(%volume, address = %listen, "this one takes the volume over");
    }
    writer.run(
        || ending.is_over(),
        |opened| {
            tracing::info!(
                %volume,
                epoch = %opened.epoch,
                recovery_point = opened.recovery_point.lsn().get(),
                attempts = opened.attempts,
                address = %listen,
                "the writer has recovered the volume, and serves clients"
            );
        },
    )
}
