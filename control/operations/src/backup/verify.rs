//! Verifies a restore point: every checksum of its chain, and then the database in it.
//!
//! The database runs on the backup itself, with its few changes in a temporary file. That needs no
//! storage nodes, and no disk space for a copy.

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::{env, fs};

use quorate_backup::catalog::Catalog;
use quorate_backup::checklist::Checklist;
use quorate_backup::layer::Kind;
use quorate_backup::snapshot::BackupSnapshot;
use quorate_backup::{BackupError, units};
use quorate_core::epoch::VolumeEpoch;
use quorate_fs::files::{Reads, Syncs};
use quorate_fs::fuse::{KernelCache, Users};
use quorate_fs::mounting::{self, MountOptions, Mounting};
use quorate_fs::overlay::Overlay;
use quorate_instance::mount;
use quorate_instance::signals::{self, Polled};
use quorate_postgres::memory::MemoryShare;
use quorate_postgres::{
    Launch, Programs, Reporter, SOCKETS, Server, ServerPaths, amcheck, ownership,
    replication_settings,
};
use quorate_runtime::env::real::random;
use quorate_spec::poll::Notify;
use quorate_spec::restore::RestorePoint;
use quorate_spec::{Result, bail};
use quorate_volume::cluster_file;
use quorate_wire::config::VolumeId;
use serde::Serialize;

use crate::progress::Percentage;
use crate::target::ArchivedPoint;

/// The output of `quorate backup verify`.
#[derive(Debug, Serialize)]
pub struct Verified {
    /// The restore point.
    #[serde(flatten)]
    pub point: RestorePoint,
    /// The number of layers whose checksums were verified.
    pub layers: usize,
    /// Their size.
    pub bytes: u64,
}

/// How a restore point is verified.
#[derive(Clone, Copy, Debug)]
pub struct VerifyOptions<'a> {
    /// Whether the checksums of all other restore points are verified too.
    pub all_layers: bool,
    /// A file that records the intact layers until the run is complete, so that it can be resumed.
    pub progress_file: Option<&'a Path>,
}

/// Verifies `point`.
pub fn verify(
    point: &ArchivedPoint,
    options: VerifyOptions<'_>,
    notify: Notify<'_>,
) -> Result<Verified> {
    let programs = Programs::find()?;
    mounting::check()?;
    let stop = signals::watch(false, Polled)?;
    let mut checked = Checklist::open(options.progress_file, point.repository().volume())?;
    let point = &mut point.clone();
    // A lease also keeps all earlier layers.
    let protected = if options.all_layers { point.outline.latest()? } else { point.point };
    let lease = RefCell::new(point.outline.protect(protected.point, None)?);
    // This ID names the mount and the temporary directories of this run alone.
    let id = VolumeId::new(random()?);
    let (home, files) =
        (env::temp_dir().join(format!("quorate-verify-{id}")), cluster_file::files(id, "verify"));
    let is_over = &|| {
        lease.borrow_mut().renew();
        stop.is_over()
    };
    let layers = check_layers(point, options.all_layers, &mut checked, is_over, notify);
    let outcome = layers.and_then(|verified| {
        // First, because the name of `home` reveals the ID.
        files.ancestors().nth(2).map(quorate_spec::privacy::claim_runtime).transpose()?;
        fs::create_dir(&home)?;
        let server = Sandbox { programs: &programs, id, home: &home, files: &files };
        server.check(point.open()?, is_over, notify)?;
        checked.remove()?;
        Ok(verified)
    });
    quorate_postgres::tidy(&files);
    let _ = fs::remove_dir_all(home);
    lease.into_inner().release();
    if stop.is_over() { Err(BackupError::Interrupted.into()) } else { outcome }
}

fn check_layers(
    archived: &mut ArchivedPoint,
    all_layers: bool,
    checked: &mut Checklist,
    is_over: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<Verified> {
    let point = archived.point;
    let end = archived.outline.catalog().layers().last().map(|layer| layer.to);
    let chain = archived.outline.chain(point.point)?;
    let complete = all_layers.then(|| archived.outline.audit()).transpose();
    let complete = complete.inspect_err(|error| archived.outline.report_shared_damage(error))?;
    let repository = archived.repository();
    let catalog = complete.as_ref().unwrap_or(archived.outline.catalog());
    let needed: HashSet<u64> = chain.iter().map(|layer| layer.id).collect();
    // Those without a chain restore nothing, and the lease does not keep later ones.
    let restorable: HashSet<_> = catalog.points().iter().map(|own| own.point).collect();
    let mut others = Vec::from_iter(complete.iter().flat_map(Catalog::layers).copied());
    others.retain(|layer| {
        let is_used = layer.kind != Kind::Exact || restorable.contains(&layer.to);
        is_used && Some(layer.to) <= end && !needed.contains(&layer.id)
    });
    let layers = [&chain[..], &others].concat();
    let bytes: u64 = layers.iter().map(|layer| layer.bytes).sum();
    let skipped = layers.iter().filter(|layer| checked.contains(layer));
    let mut done: u64 = skipped.map(|layer| layer.bytes).sum();
    if done > 0 {
        notify(&format!("resuming: {} are already verified", units::size(done)));
    }
    let mut shown = Percentage::new("verifying checksums", notify);
    let mut advance = |checked| {
        done += checked;
        shown.show((done * 100 / bytes.max(1)).min(100));
        if is_over() { Err(BackupError::Interrupted) } else { Ok(()) }
    };
    let mut verify = |layers| checked.verify(repository, catalog, layers, &mut advance);
    verify(&chain).inspect_err(|error| archived.report_damage(error))?;
    verify(&others).inspect_err(|error| archived.outline.report_shared_damage(error))?;
    let mut snapshots = if all_layers { repository.snapshots()? } else { Vec::new() };
    // The catalog omits a snapshot that was incomplete when its restore point expired.
    snapshots.retain(|snapshot| {
        Some(snapshot.lsn) <= end.map(|end| end.lsn)
            && restorable.iter().all(|point| point.lsn != snapshot.lsn)
    });
    for snapshot in snapshots {
        let mut outline = archived.outline.clone();
        let found = outline.at_snapshot(&snapshot)?;
        let chain = outline.chain(found.point)?;
        checked.verify(repository, outline.catalog(), &chain, &mut advance)?;
    }
    Ok(Verified { point: (point.time, point.point.lsn).into(), layers: layers.len(), bytes })
}

/// A temporary server, which accepts no clients.
struct Sandbox<'a> {
    programs: &'a Programs,
    id: VolumeId,
    /// The directory for its changed pages and its log.
    home: &'a Path,
    /// Its mount point.
    files: &'a Path,
}

impl Sandbox<'_> {
    fn check(
        &self,
        snapshot: BackupSnapshot,
        is_over: &dyn Fn() -> bool,
        notify: Notify<'_>,
    ) -> Result<()> {
        let Self { programs, id, home, files } = *self;
        let memory = MemoryShare::take(None, id);
        let options = MountOptions {
            volume: id,
            at: files.into(),
            cache_bytes: memory.cache_bytes(),
            syncs: Syncs::Log,
            reads: Reads::Snapshot,
            keeping: KernelCache::Nothing,
            owner: programs.owner(),
            users: Users::Server,
        };
        let mounting = Mounting::over(Overlay::new(snapshot, home)?, VolumeEpoch::ZERO, &options)?;
        let places = ServerPaths {
            files: mounting.at().into(),
            reporter: Reporter::detached(files.with_file_name(SOCKETS)),
            log: home.join("postgres.log"),
            password: home.join("password"),
        };
        let _watchdog = mount::start_watchdog(&mounting, places.sockets(), &[]);
        let files = Arc::clone(mounting.files());
        let problem = || files.pages().snapshot().problem();
        // The file system would retry for as long as the repository is unavailable.
        let is_over = &|| is_over() || problem().is_some();
        let run = || -> Result<()> {
            ownership::adopt(programs, &files)?;
            if files.look(|tree| tree.resolve("data/PG_VERSION")).is_err() {
                bail!(OutOfRange, "the restore point holds no database");
            }
            replication_settings::cut(programs, &places.files, id)?;
            notify("recovering the database");
            let launch = Launch::new(1).with_memory(memory);
            let _server = Server::launch(programs, &places, &files, &launch, is_over)?;
            notify("checking tables and indexes with pg_amcheck");
            Ok(amcheck::run(programs, &files, &places.address(), is_over, &mut |line| {
                notify(line)
            })?)
        };
        let outcome = run();
        let outcome = problem().map_or(outcome, |cause| Err(cause.into()));
        let _ = mounting.end();
        outcome
    }
}
