//! Reads a writer's flags and its configuration file, once, into what it runs with.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_core::rules::Bug;
use quorate_runtime::config_file;
use quorate_runtime::tls::FOLDER;
use quorate_spec::database_settings::{self, RuleChanges};
use quorate_spec::direct::writer_offset;
use quorate_spec::{Result, bail};
use quorate_volume::cluster_file;
use quorate_volume::config_file::{MountFile, WriterFile};
use quorate_volume::volume::VolumeConfig;

/// How to run a writer.
#[derive(Clone, Debug)]
pub struct WriterOptions {
    /// The configuration file.
    pub config: PathBuf,
    /// Stop when standard input closes.
    pub exit_with_parent: bool,
    /// Where remote PostgreSQL clients connect while this writer runs the primary.
    pub postgres: Option<SocketAddr>,
    /// Overrides the address rules in `database.toml`, one directory above the configuration file.
    pub rules: RuleChanges,
    /// Open the volume at once, even as a standby or from the reserve of its epoch history.
    pub take_over: bool,
    /// A seeded bug to run with. It is ignored by a writer that mounts its volume.
    pub mutant: Option<Bug>,
}

/// A writer process that is ready to run.
#[derive(Debug)]
pub struct Writer {
    pub(super) config: VolumeConfig,
    pub(super) listen: SocketAddr,
    pub(super) exit_with_parent: bool,
    pub(super) mutant: Option<Bug>,
    pub(super) mounted: Option<MountSetup>,
}

/// The paths and ports of a writer that mounts its volume.
#[derive(Debug)]
pub(super) struct MountSetup {
    pub(super) mount: MountFile,
    /// The directory of its configuration file.
    pub(super) home: PathBuf,
    /// The directory above that.
    pub(super) cluster: PathBuf,
    /// Its name as an instance of that cluster. One with settings of its own belongs to none.
    pub(super) instance: Option<String>,
    /// The directory of its database's settings.
    pub(super) settings: PathBuf,
    /// The offset of its direct port.
    pub(super) offset: u64,
    /// The directory of its certificate.
    pub(super) certificates: PathBuf,
    /// Where it accepts remote clients itself, and its changes of their address rules.
    pub(super) listener: Option<(SocketAddr, RuleChanges)>,
}

impl Writer {
    /// Reads and checks the configuration that `options` name.
    pub fn load(options: WriterOptions) -> Result<Self> {
        let WriterOptions { config: path, exit_with_parent, postgres, rules, take_over, mutant } =
            options;
        let file: WriterFile = config_file::read(&path)?;
        if postgres.is_some() && !file.mount.as_ref().is_some_and(|it| it.postgres) {
            bail!(Invalid, "cannot accept PostgreSQL clients: {} does not enable PostgreSQL",
                path.display(); "set `postgres = true` in its `mount` table");
        }
        let (mount, certificates) = (file.mount.clone(), file.certificates.clone());
        let (config, listen) = file.config(&path)?;
        let config = VolumeConfig { takes_over: take_over, ..config };
        let Some(mount) = mount else {
            return Ok(Self { config, listen, exit_with_parent, mutant, mounted: None });
        };
        let home = path.parent().unwrap_or(Path::new(".")).to_path_buf();
        let cluster = home.join("..");
        let is_separate = home.join(database_settings::FILE).exists();
        let name = mount.at.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        let instance = name.filter(|name| {
            mount.postgres && !is_separate && cluster_file::files(config.volume, name) == mount.at
        });
        let instance = instance.map(String::from);
        let real = Path::new(".").join(&home).canonicalize()?;
        // The writers of a cluster directory share its settings, and so need different ports.
        let (settings, offset) = match real.parent().zip(real.file_name()) {
            Some((parent, name)) if !is_separate => {
                (parent.to_path_buf(), writer_offset(&name.to_string_lossy()))
            }
            Some(_) | None => (real, 0),
        };
        let (own, shared) = (home.join(FOLDER), cluster.join(FOLDER));
        let certificates = match certificates {
            Some(folder) => home.join(folder),
            None if !own.exists() && shared.exists() => shared,
            None => own,
        };
        let listener = postgres.map(|address| (address, rules));
        let setup =
            MountSetup { mount, home, cluster, instance, settings, offset, certificates, listener };
        Ok(Self { config, listen, exit_with_parent, mutant, mounted: Some(setup) })
    }
}
