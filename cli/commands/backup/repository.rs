//! Arguments that select a backup repository.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Args, Command};
use quorate_backup::settings::{BackupSettings, Endpoint, Location};
use quorate_backup::units::Period;
use quorate_spec::database_settings::BackupChanges;
use quorate_spec::{Result, archive, fault};

use crate::commands::args::{Cluster, ClusterArgs};

/// Parses a URL, and does not repeat an invalid one: it may contain credentials.
#[derive(Clone)]
struct Unquoted<T>(fn(&str) -> std::result::Result<T, String>);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Unquoted<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> clap::error::Result<T> {
        (self.0)(&value.to_string_lossy()).map_err(|cause| {
            let flag = arg.and_then(Arg::get_long).unwrap_or_default();
            let message = format!("invalid value for '--{flag}': {cause}");
            command.clone().error(ErrorKind::ValueValidation, message)
        })
    }
}

/// Selects the repository of a cluster, or any other.
#[derive(Args, Debug)]
pub(super) struct RepositoryArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The repository, s3://BUCKET/PREFIX or a directory [default: that of the cluster]
    #[arg(long, value_name = "URL", conflicts_with_all = ["directory", "config"])]
    #[arg(value_parser = Unquoted(Location::from_str))]
    from: Option<Location>,
    /// The URL of an S3-compatible server [env: AWS_ENDPOINT_URL]
    #[arg(long, value_name = "URL", value_parser = Unquoted(Endpoint::from_str))]
    endpoint: Option<Endpoint>,
    /// The region of the bucket [env: AWS_REGION]
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// A file that sets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY [default: the environment]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Without an access key, ask the cloud's metadata service for credentials
    #[arg(long)]
    instance_credentials: bool,
    /// The file with the encryption key
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl RepositoryArgs {
    /// Runs `work` on the repository.
    pub(super) fn with<T>(self, work: impl FnOnce(&BackupSettings) -> Result<T>) -> Result<T> {
        let home = tempfile::Builder::new().prefix("quorate-history-").tempdir()?;
        self.with_link_in(&home.path().join("link"), work)
    }

    /// The same, where a link to the history of several machines is in the directory `home`.
    pub(super) fn with_link_in<T>(
        self,
        home: &Path,
        work: impl FnOnce(&BackupSettings) -> Result<T>,
    ) -> Result<T> {
        let (mut settings, _link) = match self.from {
            Some(url) => {
                let invalid = |cause| fault!(Invalid, "invalid `--from`: {cause}");
                url.check_unambiguous(Path::new(".")).map_err(invalid)?;
                (BackupSettings::new(url), None)
            }
            None => match self.cluster.select()? {
                Cluster::Local(dir) => {
                    let hint = |error| format!("{error}. Hint: name a repository with `--from`");
                    (archive::require_policy(&dir).map_err(hint)?.settings, None)
                }
                Cluster::Machines(config) => config.archive(home)?,
            },
        };
        let changes = BackupChanges {
            endpoint: self.endpoint,
            region: self.region,
            credentials_file: self.credentials_file,
            instance_credentials: self.instance_credentials,
            key_file: self.key_file,
            ..BackupChanges::default()
        };
        changes.amend(&mut settings);
        settings.anchor(Path::new("."));
        work(&settings)
    }
}

/// The backup flags of `quorate up`. They are saved for later starts.
#[derive(Args, Debug)]
#[command(next_help_heading = "Backup")]
pub(crate) struct BackupArgs {
    /// Back up continuously to s3://BUCKET/PREFIX or a directory [default: unchanged; off if new]
    ///
    /// The path of a new directory begins with `/` or `./`. Another URL keeps the other backup
    /// settings, and `off` resets them.
    #[arg(long, value_name = "URL|off", value_parser = Unquoted(parse_url))]
    backup: Option<crate::commands::up::Resettable<Location>>,
    /// For how long every second stays restorable [default: unchanged; 7d if new]
    #[arg(long, value_name = "DURATION", value_parser = Period::parse_retention)]
    backup_retention: Option<Period>,
    /// The URL of an S3-compatible server [env: AWS_ENDPOINT_URL]
    #[arg(long, value_name = "URL", value_parser = Unquoted(Endpoint::from_str))]
    backup_endpoint: Option<Endpoint>,
    /// The region of the bucket [env: AWS_REGION]
    #[arg(long, value_name = "REGION")]
    backup_region: Option<String>,
    /// A file that sets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY [default: the environment]
    #[arg(long, value_name = "FILE")]
    backup_credentials_file: Option<PathBuf>,
    /// Without an access key, ask the cloud's metadata service for credentials
    #[arg(long)]
    backup_instance_credentials: bool,
    /// Encrypt the backup with the key in this file. Without that key, it cannot be restored
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

fn parse_url(text: &str) -> std::result::Result<Option<Location>, String> {
    if text.trim().eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let location: Location = text.parse()?;
    location.check_unambiguous(Path::new(".")).map(|()| Some(location))
}

impl BackupArgs {
    pub(crate) fn changes(self) -> BackupChanges {
        BackupChanges {
            url: self.backup,
            endpoint: self.backup_endpoint,
            region: self.backup_region,
            credentials_file: self.backup_credentials_file,
            instance_credentials: self.backup_instance_credentials,
            key_file: self.backup_key_file,
            retention: self.backup_retention,
        }
    }
}
