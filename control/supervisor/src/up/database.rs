//! Checks and saves what a local cluster needs to run PostgreSQL.

use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_backup::repository::Repository;
use quorate_fs::layout::LayoutError;
use quorate_instance::mount;
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::fault::Fault;
use quorate_spec::locate::{self, ClusterDir};
use quorate_spec::{Result, bail, fault, started_backup};
use quorate_volume::cluster_file::ClusterFile;

use super::UpOptions;
use super::endpoints::Endpoints;
use crate::supervisor::own_executable;

const MOUNTED: &str = "files of `quorate mount`";

/// Checks and saves the settings of the database, and binds its endpoints.
pub(super) fn prepare(
    directory: &Path,
    earlier: Option<&ClusterFile>,
    options: &UpOptions,
) -> Result<(Endpoints, DatabaseSettings)> {
    let is_new = earlier.is_none();
    let volume = earlier.map(ClusterFile::volume);
    let saved = DatabaseSettings::load(directory)?;
    let settings = options.apply_to(&saved)?;
    settings.idle_time().map_err(|text| fault!(Invalid, "{text}"))?;
    if is_new {
        quorate_postgres::Programs::find()?.require_tested()?;
        quorate_postgres::locale::check()?;
    }
    if settings.secondary != saved.secondary && !is_new {
        bail!(Refused, "{} holds a volume", directory.display();
            "a secondary region needs a new one: choose another --dir");
    }
    settings.compute.check_locally().map_err(|error| {
        fault!(Invalid, "{error}";
            "set `--size` and `--replica-size`, or `[compute]` in database.toml")
    })?;
    let endpoints = Endpoints::bind(directory, earlier, options, &settings)?;
    // Once a repository has worked, its outage must not keep the database down.
    let active = started_backup::load(directory);
    if let Some(backup) = settings.backup.as_ref().filter(|it| active.as_ref() != Some(it)) {
        Repository::check(backup, volume)
            .map_err(|error| Fault::of(&error).context("cannot set up the backup"))?;
    }
    if let Some(file) = earlier.filter(|file| file.postgres.is_none()) {
        // The check would unmount them.
        let contents = match mount::user_mounts(file).is_empty() {
            true => find_contents(directory, options)?,
            false => Some(MOUNTED),
        };
        if let Some(contents) = contents {
            bail!(Refused, "cannot create a database: the volume in {} holds {contents}",
                directory.display();
                "create a new volume with `quorate up --postgres --dir ANOTHER`");
        }
    }
    super::endpoints::prepare_secrets(directory)?;
    if settings != saved {
        settings.save(directory)?;
    }
    started_backup::store(directory, settings.backup.as_ref())?;
    Ok((endpoints, settings))
}

/// Returns what an existing volume holds, unless it is empty. Another process runs the cluster
/// without PostgreSQL for this, because enabling PostgreSQL is permanent.
fn find_contents(directory: &Path, options: &UpOptions) -> Result<Option<&'static str>> {
    let mut command = Command::new(own_executable()?);
    command.args(["up", "--json", "--leashed", "--no-standby", "--no-repair", "--dir"]);
    command.arg(directory).args(options.plain.then_some("--plain"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut cluster = command.spawn()?;
    let mut lines = BufReader::new(cluster.stdout.take().ok_or("it has no output")?).lines();
    let first = lines.next().transpose()?.unwrap_or_default();
    let read =
        || -> Result<_> { Ok(locate::has_files(&mut ClusterDir::new(directory).connect()?)?) };
    let found = read();
    // This closes its standard input, which stops it.
    let output = cluster.wait_with_output()?;
    if !output.status.success() {
        let first: serde_json::Value = first.parse().unwrap_or_default();
        let logged = io::read_to_string(&*output.stderr)?;
        let cause = first.get("error").and_then(|error| error.as_str()).unwrap_or(logged.trim());
        bail!(Failed, "cannot check that the volume is empty: {cause}");
    }
    Ok(match found? {
        Ok(true) => Some(MOUNTED),
        Ok(false) | Err(LayoutError::Incomplete(_)) => None,
        Err(LayoutError::Foreign) => Some("raw pages"),
        Err(error @ (LayoutError::Damaged { .. } | LayoutError::Version { .. })) => {
            bail!(Damaged, "cannot read the volume's file system: {error}");
        }
    })
}
