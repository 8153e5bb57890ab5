//! Arguments that select a cluster, shared by the commands.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use clap::builder::TypedValueParser;
use clap::{Args, ValueHint};
use quorate_operations::api::Session;
use quorate_spec::Result;
use quorate_spec::database::PASSWORD_FILE;
use quorate_spec::locate::{ClusterDir, DEFAULT_DIRECTORY, Target};
use quorate_supervisor::config::ClusterConfig;

use super::values;

/// The environment variable that selects a cluster of several machines.
pub(crate) const CONFIG_VARIABLE: &str = "QUORATE_CONFIG";

static DEFAULT: LazyLock<ClusterDir> = LazyLock::new(|| ClusterDir::new(DEFAULT_DIRECTORY));

/// A cluster that has an admin API.
#[derive(Debug)]
pub(crate) enum Cluster {
    Local(ClusterDir),
    Machines(Box<ClusterConfig>),
}

impl Cluster {
    /// Returns the cluster of `target`, whose configuration must be a `quorate.toml`.
    pub(crate) fn load(target: &Target) -> Result<Self> {
        Ok(match &target.config {
            Some(path) => Self::Machines(Box::new(ClusterConfig::load(path)?)),
            None => Self::Local(target.dir.clone()),
        })
    }

    /// Like [`Self::load`], but returns `None` if the configuration is a writer's.
    pub(crate) fn of_target(target: &Target) -> Result<Option<Self>> {
        let is_writer = target.config.as_ref().is_some_and(|path| !ClusterConfig::is_at(path));
        (!is_writer).then(|| Self::load(target)).transpose()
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
                Target::new(DEFAULT.clone(), Some(config.path.clone())).command(words)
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
        Cluster::load(&self.dir.target(self.config.as_deref()))
    }
}

/// Selects a local cluster.
#[derive(Args, Clone, Debug)]
pub(crate) struct DirArgs {
    /// The cluster directory [default: ./quorate-data]
    #[arg(id = "directory", long = "dir", value_name = "DIR")]
    #[arg(value_parser = values::directory().map(ClusterDir::new))]
    #[arg(value_hint = ValueHint::AnyPath)]
    given: Option<ClusterDir>,
}

impl DirArgs {
    /// Returns what the command acts on: the cluster of `--dir` or of `config`, which exclude each
    /// other, or else that of [`CONFIG_VARIABLE`], or else the default directory.
    pub(crate) fn target(&self, config: Option<&Path>) -> Target {
        let variable = std::env::var_os(CONFIG_VARIABLE);
        let variable = variable.filter(|value| self.given.is_none() && !value.is_empty());
        Target::new((**self).clone(), config.map(Into::into).or(variable.map(Into::into)))
    }
}

impl Deref for DirArgs {
    type Target = ClusterDir;

    fn deref(&self) -> &ClusterDir {
        self.given.as_ref().unwrap_or(&DEFAULT)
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
        self.dir.target(self.config.as_deref())
    }
}
