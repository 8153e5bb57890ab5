//! A writer that mounts its volume, and optionally runs the PostgreSQL primary on it.

use std::net::SocketAddr;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use procfs::ProcError;
use procfs::process::Process;
use quorate_fs::mounting;
use quorate_postgres::{Programs, temporary};
use quorate_proxy::remote;
use quorate_runtime::allocator;
use quorate_spec::Result;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::POLL_INTERVAL;
use quorate_spec::reports::SupervisorLink;
use quorate_volume::cluster_file;
use quorate_volume::volume::{VolumeConfig, VolumeError};
use quorate_volume::writer::WriterError;

use super::opening::Epoch;
use super::setup::MountSetup;
use super::{log_opened, return_to_standby};
use crate::replica::standby::StandbyReads;
use crate::signals::{self, Polled};
use crate::{mount, priority, shared_mirror};

/// How often binding this process's previous address is retried: for ten seconds.
const LISTEN_RETRIES: u32 = 500;

/// How an epoch has ended.
#[derive(Debug)]
pub(super) enum Ending {
    /// This process must stop.
    Stopped,
    /// This writer has lost the volume.
    Lost(VolumeError),
    /// The region's role has changed, which takes a new epoch.
    Reopen,
}

/// Opens, mounts and serves the volume, and returns to standby whenever it is lost.
pub(super) fn serve(
    mut config: VolumeConfig,
    listen: SocketAddr,
    setup: &MountSetup,
    exit_with_parent: bool,
) -> Result<()> {
    let mount = &setup.mount;
    let link = &match &setup.instance {
        Some(name) => SupervisorLink::connect(&cluster_file::mounts(config.volume), name)?,
        None => SupervisorLink::detached(),
    };
    let reporter = &link.writer(&mount.at);
    if let Some((address, rules)) = setup.listener.clone() {
        let access = rules.watch(&setup.cluster)?;
        remote::serve_while_primary(address, reporter.clone(), setup.certificates.clone(), access)?;
    }
    quorate_fs::timeouts::check()?;
    quorate_fs::mirror::check_size()?;
    // Without a fixed threshold, the 16 MiB buffers of FUSE threads may be cleared, and resident.
    allocator::keep_freed_memory();
    let stop = &signals::watch(exit_with_parent, Polled)?;
    if exit_with_parent {
        priority::start_session();
    }
    let programs = mount.postgres.then(Programs::find).transpose()?;
    // Clean up after a predecessor that was killed.
    mount::release_stuck(config.volume);
    temporary::tidy(&mount.at);
    for (at, pid) in mounting::mounts(config.volume).unwrap_or_default() {
        if at == mount.at && matches!(Process::new(pid.cast_signed()), Err(ProcError::NotFound(_)))
        {
            // If this fails, mounting tries again.
            let _ = mounting::unmount(&at);
        }
    }
    let cluster = ClusterDir::new(&setup.cluster);
    let spec = link.await_spec(|| !stop.is_over() && !cluster.is_stopped());
    // The writers of one machine share a mirror, which is warm anyway.
    let warms_mirror = spec.is_some_and(|spec| spec.has_other_machines);
    let is_active = &AtomicBool::new(true);
    // A writer that was started by hand may have the name of a running one, and must not touch
    // the servers of that.
    let reads = programs.as_ref().filter(|_| exit_with_parent);
    let reads = reads.map(|programs| StandbyReads { dir: &cluster, programs, link, is_active });
    // After the volume is lost, the previous listener may stay open for a moment.
    let mut retries = 0;
    let write = || loop {
        is_active.store(config.takes_over || !config.is_standby, Ordering::Relaxed);
        let warming = warms_mirror.then(|| shared_mirror::keep_warm(cluster.clone(), link.clone()));
        let opened = mount::open_volume(config.clone(), listen, stop);
        drop(warming);
        let ending = match opened {
            Ok(None) => Ending::Stopped,
            Ok(Some(volume)) => {
                is_active.store(true, Ordering::Relaxed);
                log_opened(&config, listen, volume.opened());
                retries = LISTEN_RETRIES;
                Epoch::begin(
                    (&config, listen),
                    &volume,
                    setup,
                    programs.as_ref(),
                    (link, reporter),
                    stop,
                )?
                .serve(volume)?
            }
            Err(WriterError::Volume(error)) => Ending::Lost(error),
            Err(WriterError::Listen { .. }) if retries > 0 => {
                retries -= 1;
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        match ending {
            Ending::Stopped => return Ok(()),
            Ending::Reopen if stop.is_over() => return Ok(()),
            Ending::Lost(error) => return_to_standby(&mut config, error)?,
            Ending::Reopen => config.takes_over = true,
        }
    };
    thread::scope(|scope| {
        reads.map(|reads| scope.spawn(move || reads.run(stop)));
        // A panic must end the process too.
        let outcome = panic::catch_unwind(AssertUnwindSafe(write));
        stop.trigger();
        outcome.unwrap_or_else(|panicked| panic::resume_unwind(panicked))
    })
}
