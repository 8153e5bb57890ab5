//! The start of an epoch: finishes what the last one has left, learns the role, and mounts.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use quorate_backup::settings::ArchivePolicy;
use quorate_fs::copying::{CloneError, Copying};
use quorate_fs::files::{FilesError, Reads, Syncs};
use quorate_fs::fuse::{KernelCache, Users};
use quorate_fs::layout::Origin;
use quorate_fs::mounting::{self, MountError, MountOptions, Mounting};
use quorate_fs::pages::MountedVolume;
use quorate_fs::source::{Source, SourceError};
use quorate_postgres::shutdown::ShutdownReport;
use quorate_postgres::{Programs, Reporter, activity};
use quorate_runtime::clock::Clock;
use quorate_spec::instance::InstanceSpec;
use quorate_spec::reports::SupervisorLink;
use quorate_spec::{Result, clones};
use quorate_volume::config_file::MountFile;
use quorate_volume::volume::{Opened, Volume, VolumeConfig, VolumeError};
use quorate_wire::config::VolumeId;

use super::archive::{Restore, Settled, Unmounted};
use super::mounted::Ending;
use super::regions::{self, RegionSetup, Regions};
use super::setup::MountSetup;
use crate::copy::CopySource;
use crate::copy::safeguard::Safeguard;
use crate::signals::StopSignal;
use crate::{mount, priority};

/// The settings and paths of the active writer during one epoch.
pub(super) struct Epoch<'a> {
    pub(super) config: &'a VolumeConfig,
    pub(super) listen: SocketAddr,
    pub(super) setup: &'a MountSetup,
    pub(super) programs: Option<&'a Programs>,
    pub(super) stop: &'a Arc<StopSignal>,
    pub(super) opened: Opened,
    /// In Unix milliseconds.
    pub(super) opened_at: i64,
    /// Measures the time since then.
    pub(super) clock: Clock,
    pub(super) cluster: &'a Path,
    pub(super) link: &'a SupervisorLink,
    pub(super) reporter: &'a Reporter,
    pub(super) spec: Arc<InstanceSpec>,
    pub(super) origin: Option<Origin>,
    pub(super) policy: Option<ArchivePolicy>,
    pub(super) report: Option<ShutdownReport>,
}

impl<'a> Epoch<'a> {
    /// Reads the settings, and withdraws what the last epoch has published.
    pub(super) fn begin(
        (config, listen): (&'a VolumeConfig, SocketAddr),
        volume: &Volume,
        setup: &'a MountSetup,
        programs: Option<&'a Programs>,
        (link, reporter): (&'a SupervisorLink, &'a Reporter),
        stop: &'a Arc<StopSignal>,
    ) -> Result<Self> {
        let opened_at = quorate_backup::now();
        let clock = Clock::start();
        let opened = *volume.opened();
        let epoch = opened.epoch.counter();
        let MountSetup { mount, home, cluster, settings, .. } = setup;
        let origin = clones::origin(cluster)?;
        link.update(|report| report.archive = None);
        if mount.postgres {
            reporter.expect(epoch, opened.kept_since.counter());
        }
        let spec = link.spec().map_or_else(|| InstanceSpec::load(settings).map(Arc::new), Ok)?;
        // A mistake in the settings must not prevent a failover.
        let policy =
            spec.archive_policy().inspect_err(|error| tracing::error!(%error, "cannot archive"));
        let policy = policy.ok().flatten().filter(|_| mount.postgres);
        ShutdownReport::reset(reporter.sockets());
        let report = programs.map(|_| ShutdownReport::new(home, reporter, epoch));
        Ok(Self {
            config,
            listen,
            setup,
            programs,
            stop,
            opened,
            opened_at,
            clock,
            cluster,
            link,
            reporter,
            spec,
            origin,
            policy,
            report,
        })
    }

    /// Serves the open `volume` until the epoch ends.
    pub(super) fn serve(&self, volume: Volume) -> Result<Ending> {
        let Self { config, listen, programs, stop, opened, cluster, link, reporter, .. } = *self;
        let Self { spec, origin, policy, report, .. } = self;
        let MountSetup { mount, settings, offset, .. } = self.setup;
        let volume = MountedVolume::new(volume);
        let is_over = &|| stop.is_over();
        let unmounted = Unmounted {
            volume: &volume,
            id: config.volume,
            policy: policy.as_ref(),
            cluster,
            spec,
            link,
            reporter,
            is_over,
        };
        let mut source = match unmounted.settle() {
            Ok(Settled::Ready(source)) => *source,
            Ok(Settled::RolledBack) => return Ok(Ending::Reopen),
            Err(_) if stop.is_over() => return Ok(Ending::Stopped),
            Err(lost) => return Ok(Ending::Lost(lost)),
        };
        let setup = RegionSetup {
            volume: volume.volume().handle().clone(),
            opened,
            access: config.access(),
            listen,
            offset: *offset,
            directory: settings.clone(),
            spec: Arc::clone(spec),
            link: link.clone(),
            reporter: reporter.clone(),
            has_postgres: mount.postgres,
        };
        let regions = match Regions::start(setup, &volume) {
            Err(_) if let Some(lost) = volume.volume().handle().fenced() => {
                return Ok(Ending::Lost(lost));
            }
            started => started.inspect_err(|error| reporter.explain(Some(&error.to_string())))?,
        };
        if !regions.is_primary() {
            let volume = Arc::new(volume);
            let programs = programs.ok_or(mount::SECONDARY)?;
            let ending = regions::follow(&regions, (&volume, policy.clone()), programs, stop)?;
            report.iter().for_each(|report| report.finish(None));
            drop(regions);
            return Ok(ending);
        }
        let volume = volume.with_gate(regions.gate());
        let is_rewound = volume.changes().oldest().is_some();
        let options = mount_options(config.volume, mount, programs);
        if let Some(origin) = origin {
            source.safeguard = Safeguard::of_clone(cluster, origin, config.volume);
        }
        let open = || mount_volume(volume, (cluster, origin.as_ref()), &mut source, &options);
        let progress = activity::reading("mounting the volume");
        let mounting = match activity::publish_during(reporter, progress, || priority::raised(open))
        {
            // Another writer may have opened the volume in the meantime.
            Err(error) if let Some(lost) = lost_volume(&error) => return Ok(Ending::Lost(lost)),
            mounted => mounted.inspect_err(|error| reporter.explain(Some(&error.to_string())))?,
        };
        self.serve_mounted(mounting, &regions, source, is_rewound)
    }
}

/// Returns the cause if a mount failed because this writer lost its volume.
const fn lost_volume(error: &MountError) -> Option<VolumeError> {
    // The superblock is first read through the clone layer, whether or not this is a clone. Its
    // other volume errors may be those of the origin.
    if let MountError::Files(FilesError::Volume(lost))
    | MountError::Clone(SourceError::Clone(CloneError::Volume(
        lost @ VolumeError::Overtaken { .. },
    ))) = error
    {
        return Some(*lost);
    }
    None
}

fn mount_options(volume: VolumeId, mount: &MountFile, programs: Option<&Programs>) -> MountOptions {
    MountOptions {
        volume,
        at: mount.at.clone(),
        cache_bytes: mount.cache_mib.saturating_mul(1 << 20),
        syncs: if mount.postgres { Syncs::Log } else { Syncs::All },
        reads: Reads::Snapshot,
        keeping: KernelCache::Nothing,
        owner: programs.map_or_else(|| mounting::owner(&mount.at), Programs::owner),
        users: if mount.postgres { Users::Server } else { Users::Programs },
    }
}

/// Mounts the volume of the cluster in `directory`. Pages that it lacks come from the backup of a
/// restore, or from the origin of a clone. If that cannot serve them, its archive does.
fn mount_volume(
    volume: MountedVolume,
    (directory, origin): (&Path, Option<&Origin>),
    source: &mut CopySource,
    options: &MountOptions,
) -> std::result::Result<Mounting, MountError> {
    let first = source.restore.as_ref().map(|restore| &restore.origin).or(origin).cloned();
    let pages = Copying::open(volume, first.as_ref(), |origin| {
        let restore = match source.restore.take() {
            Some(restore) => restore,
            None => {
                let error = match Source::resume(origin, first.as_ref()) {
                    Err(error) => error,
                    live @ Ok(_) => return live,
                };
                let Some(Safeguard { point, .. }) = &source.safeguard else { return Err(error) };
                tracing::info!(%error, "reading the origin's archive");
                let archived = Restore::open(point.clone(), origin.clone(), directory);
                archived.map_err(|unopened| {
                    tracing::error!(error = %unopened, "cannot open the origin's archive");
                    error
                })?
            }
        };
        let Restore { snapshot, .. } = source.restore.insert(restore);
        Ok((Source::archived(origin.clone(), Arc::clone(snapshot) as _), snapshot.end()))
    })?;
    Mounting::copying(pages, options)
}

#[cfg(test)]
mod tests {
    use quorate_core::epoch::VolumeEpoch;

    use super::*;

    /// Otherwise the supervisor would restart the writer, which would fence its successor.
    #[test]
    fn fencing_during_a_mount_is_recognized_in_every_layer() {
        let fenced = VolumeError::Overtaken { by: VolumeEpoch::ZERO };
        let in_clone = |error| MountError::Clone(CloneError::Volume(error).into());
        assert_eq!(lost_volume(&MountError::Files(fenced.into())), Some(fenced));
        assert_eq!(lost_volume(&in_clone(fenced)), Some(fenced));
        assert_eq!(lost_volume(&in_clone(VolumeError::TimedOut)), None);
    }
}
