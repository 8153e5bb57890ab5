//! Arguments that select a cluster, shared by the commands.

use std::ops::Deref;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, ValueHint};
use quorate_cluster::Result;
use quorate_cluster::database::PASSWORD_FILE;
use quorate_cluster::locate::{ClusterDir, DEFAULT_DIRECTORY, Target};
use quorate_local::api::Session;
use quorate_machine::config::ClusterConfig;

/// The environment variable that selects a cluster of several machines.
pub(crate) const CONFIG_VARIABLE: &str = "QUORATE_CONFIG";

/// A cluster that has an admin API.
#[derive(Debug)]
pub(crate) enum Cluster {
    Local(ClusterDir),
    Machines(Box<ClusterConfig>),
}

impl Cluster {
    /// Selects the cluster of `config`, or else of `dir`. The variable only replaces the default
    /// directory.
    pub(crate) fn select(dir: &ClusterDir, config: Option<&Path>) -> Result<Self> {
        let variable = std::env::var_os(CONFIG_VARIABLE).filter(|it| !it.is_empty());
        Ok(match config.or(variable.as_deref().filter(|_| dir.is_default()).map(Path::new)) {
            Some(path) => Self::Machines(Box::new(ClusterConfig::load(path)?)),
            None => Self::Local(dir.clone()),
        })
    }

    /// Like [`Self::select`], but returns `None` if `config` is a writer's configuration.
    pub(crate) fn of_target(target: &Target) -> Result<Option<Self>> {
        let is_writer = target.config.as_ref().is_some_and(|path| !ClusterConfig::is_at(path));
        (!is_writer).then(|| Self::select(&target.dir, target.config.as_deref())).transpose()
    }

    pub(crate) fn session(&self) -> Result<Session> {
        match self {
            Self::Local(dir) => Ok(Session::local(dir)),
            Self::Machines(config) => config.session(),
        }
    }

    pub(crate) const fn is_local(&self) -> bool {
        matches!(self, Self::Local(_))
    }

    pub(crate) fn password_file(&self) -> PathBuf {
        match self {
            Self::Local(dir) => dir.directory.join(PASSWORD_FILE),
            Self::Machines(config) => config.password_file(),
        }
    }

    /// Returns the command line that runs the subcommand `words` on this cluster, for hints.
    pub(crate) fn command(&self, words: &str) -> String {
        match self {
            Self::Local(dir) => dir.command(words),
            Self::Machines(config) => {
                let is_set = std::env::var_os(CONFIG_VARIABLE).is_some_and(|it| it == config.path);
                let path = Some(config.path.clone()).filter(|_| !is_set);
                Target::new(ClusterDir::new(DEFAULT_DIRECTORY), path).command(words)
            }
        }
    }
}

/// Selects a local cluster, or one of several machines.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    dir: DirArgs,
    /// The quorate.toml of a cluster on several machines, instead of --dir [env: QUORATE_CONFIG]
    #[arg(long, value_name = "FILE", conflicts_with = "directory")]
    config: Option<PathBuf>,
}

impl ClusterArgs {
    pub(crate) fn select(&self) -> Result<Cluster> {
        Cluster::select(&self.dir, self.config.as_deref())
    }
}

/// Selects a local cluster.
#[derive(Args, Clone, Debug)]
pub(crate) struct DirArgs {
    /// The cluster directory
    #[arg(id = "directory", long = "dir", value_name = "DIR", default_value = DEFAULT_DIRECTORY)]
    #[arg(value_parser = PathBufValueParser::new().map(ClusterDir::new))]
    #[arg(value_hint = ValueHint::AnyPath)]
    pub(crate) dir: ClusterDir,
}

impl Deref for DirArgs {
    type Target = ClusterDir;

    fn deref(&self) -> &ClusterDir {
        &self.dir
    }
}

/// Selects a local cluster, or any volume by the configuration of its writer.
#[derive(Args, Clone, Debug)]
pub(crate) struct TargetArgs {
    #[command(flatten)]
    dir: DirArgs,
    /// Use a writer's configuration file instead of --dir. `status`, `top`, `members` and `scrub`
    /// also take a quorate.toml
    #[arg(long, value_name = "FILE", conflicts_with = "directory")]
    config: Option<PathBuf>,
}

impl TargetArgs {
    pub(crate) fn target(&self) -> Target {
        Target::new(self.dir.dir.clone(), self.config.clone())
    }
}
