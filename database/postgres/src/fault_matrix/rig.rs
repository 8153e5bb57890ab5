//! A real PostgreSQL on a FUSE mount of a volume in memory, and the checks of what it stored.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use std::{fs, thread};

use quorate_core::epoch::VolumeEpoch;
use quorate_core::lsn::Lsn;
use quorate_fs::copying::{CloneError, Copying};
use quorate_fs::files::{Files, Reads, Syncs};
use quorate_fs::fuse::{KernelCache, Users};
use quorate_fs::layout::Origin;
use quorate_fs::mounting::{self, MountOptions, Mounting};
use quorate_fs::pages::Pages;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_wire::config::VolumeId;

use super::volume::{Faulty, Image, Injector, Memory, Plan};
use crate::sql::Session;
use crate::{
    DATA, Launch, PORT, PROCESS, PostgresError, Programs, Reporter, Server, ServerPaths,
    WalHistory, internal_role,
};

pub(super) const VOLUME: VolumeId = VolumeId::new(1);

/// The rows of one commit.
const ROWS: u32 = 200;

/// How many commits a crashed image has after its last checkpoint.
const COMMITS: u32 = 20;

/// Longer than anything takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Few buffers, so that queries and recovery read and write files.
const SETTINGS: [&str; 3] =
    ["shared_buffers = '512kB'", "autovacuum = off", "log_line_prefix = '%b: '"];

const SCHEMA: &str = "create extension amcheck; \
    create table ledger (batch int, row int, padding text, primary key (batch, row)); \
    create unlogged table scratch as select 1";

static PROGRAMS: LazyLock<Programs> = LazyLock::new(|| Programs::find().unwrap());

/// A database that was shut down cleanly.
pub(super) static CLEAN: LazyLock<Image> = LazyLock::new(|| {
    let rig = Rig::new();
    let mut primary = rig.mount(Image::default());
    rig.start(&mut primary).unwrap();
    let session = rig.session().unwrap();
    session.ask(&format!("set search_path = public; {SCHEMA}"), &|| false).unwrap();
    rig.configure(&SETTINGS);
    drop(session);
    primary.shut_down()
});

/// One that crashed with [`COMMITS`] commits to recover, in two WAL segments.
pub(super) static CRASHED: LazyLock<Image> = LazyLock::new(|| crash(CLEAN.clone()));

/// The same with WAL that no standby can replay, so that it takes a plain crash recovery.
pub(super) static CRASHED_MINIMAL: LazyLock<Image> = LazyLock::new(|| {
    let rig = Rig::new();
    let mut primary = rig.mount(CLEAN.clone());
    rig.start(&mut primary).unwrap();
    rig.configure(&["wal_level = minimal", "max_wal_senders = 0"]);
    crash(primary.shut_down())
});

fn crash(image: Image) -> Image {
    let mut rig = Rig::new();
    let mut primary = rig.mount(image);
    rig.start(&mut primary).unwrap();
    let session = rig.session().unwrap();
    rig.commit(&session, COMMITS / 2).unwrap();
    session.ask("select pg_switch_wal()", &|| false).unwrap();
    rig.commit(&session, COMMITS / 2).unwrap();
    // Another cell's server could get the old PID during a start, which only a supervisor would
    // repeat. This one is above the kernel's limit.
    let copy = rig.mount(primary.crash());
    let lock = copy.mounting.at().join(DATA).join(PROCESS);
    let old = fs::read_to_string(&lock).unwrap();
    fs::write(&lock, format!("{}\n{}", 1 << 23, old.split_once('\n').unwrap().1)).unwrap();
    copy.files().sync_all().unwrap();
    copy.crash()
}

/// Panics unless PostgreSQL can run on a mount.
pub(super) fn require_postgres() {
    Programs::find().unwrap();
    mounting::check().unwrap();
}

pub(super) fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let clock = Clock::start();
    while !is_so() {
        assert!(clock.now() < Timestamp::new(TIMEOUT), "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// A mounted volume, and its server if one was started.
pub(super) struct Primary {
    pub(super) server: Option<Server>,
    pub(super) mounting: Mounting<Faulty<Copying<Memory, Image>>>,
    pub(super) volume: Memory,
    _injector: Arc<Injector>,
}

impl Primary {
    pub(super) fn files(&self) -> &Arc<Files<Faulty<Copying<Memory, Image>>>> {
        self.mounting.files()
    }

    /// Fences the volume, and returns what is durable.
    pub(super) fn crash(self) -> Image {
        self.files().fail(quorate_volume::volume::VolumeError::Closed);
        self.volume.image()
    }

    fn shut_down(mut self) -> Image {
        self.server.take().unwrap().end().unwrap();
        self.files().sync_all().unwrap();
        self.volume.image()
    }

    pub(super) fn is_running(&mut self) -> bool {
        let is_running = self.server.as_mut().is_some_and(|it| it.ended().unwrap().is_none());
        is_running && self.files().failed().is_none()
    }
}

/// The directories and the expectations of one run.
pub(super) struct Rig {
    directory: PathBuf,
    /// By the name of the server.
    reporters: parking_lot::Mutex<BTreeMap<String, Reporter>>,
    pub(super) programs: &'static Programs,
    pub(super) plan: Arc<Plan>,
    /// [`Users::Programs`] lets I/O errors reach PostgreSQL.
    pub(super) users: Users,
    pub(super) is_guarded: bool,
    pub(super) backtrack_epoch: u64,
    /// What the volume is a clone of.
    pub(super) origin: Option<Image>,
    /// The batches whose commits were acknowledged.
    acknowledged: Vec<u32>,
    next_batch: u32,
}

impl Rig {
    pub(super) fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("quorate-faults-{}-{number}", std::process::id());
        let directory = std::env::temp_dir().join(name);
        fs::create_dir_all(directory.join("primary")).unwrap();
        fs::write(directory.join("password"), "secret").unwrap();
        Self {
            reporters: Default::default(),
            directory,
            programs: &PROGRAMS,
            plan: Arc::default(),
            users: Users::Server,
            is_guarded: true,
            backtrack_epoch: 0,
            origin: None,
            acknowledged: Vec::new(),
            next_batch: 0,
        }
    }

    /// Expects the commits of a crashed image.
    pub(super) fn after_crash(mut self) -> Self {
        (self.acknowledged, self.next_batch) = ((0..COMMITS).collect(), COMMITS);
        self
    }

    pub(super) fn places(&self, name: &str) -> ServerPaths {
        let new = || Reporter::detached(self.directory.join(name).join("sockets"));
        ServerPaths {
            files: self.directory.join(name).join("files"),
            reporter: self.reporters.lock().entry(name.into()).or_insert_with(new).clone(),
            log: self.directory.join("postgres.log"),
            password: self.directory.join("password"),
        }
    }

    pub(super) fn mount_pages<P: Pages>(
        &self,
        name: &str,
        pages: P,
        keeping: KernelCache,
    ) -> Mounting<P> {
        let options = MountOptions {
            volume: VOLUME,
            at: self.places(name).files,
            cache_bytes: 64 << 20,
            syncs: if keeping == KernelCache::Nothing { Syncs::Log } else { Syncs::All },
            reads: Reads::Snapshot,
            keeping,
            owner: self.programs.owner(),
            users: self.users,
        };
        Mounting::over(pages, VolumeEpoch::default(), &options).unwrap()
    }

    pub(super) fn mount(&self, image: Image) -> Primary {
        self.mount_with(image, &self.plan)
    }

    pub(super) fn mount_with(&self, image: Image, plan: &Arc<Plan>) -> Primary {
        let volume = Memory::new(image);
        let origin = Origin { directory: "/".into(), volume: VolumeId::new(2), at: Lsn::ZERO };
        let origin = self.origin.as_ref().map(|_| &origin);
        let connect = |_: &Origin| Ok::<_, CloneError>((self.origin.clone().unwrap(), 1));
        let pages = Copying::open(volume.clone(), origin, connect).unwrap();
        let mounting = self.mount_pages("primary", Faulty::new(pages, plan), KernelCache::Nothing);
        let _injector = mounting.files().install(Injector(Arc::clone(plan)));
        Primary { server: None, mounting, volume, _injector }
    }

    pub(super) fn start(&self, primary: &mut Primary) -> Result<(), PostgresError> {
        let (places, files) = (self.places("primary"), Arc::clone(primary.files()));
        let history =
            WalHistory::new(&self.directory.join("primary"), VOLUME, self.backtrack_epoch);
        let mut launch = Launch::new(1).with_history(history);
        launch.is_guarded = self.is_guarded;
        let clock = Clock::start();
        let is_over = || files.failed().is_some() || clock.now() > Timestamp::new(TIMEOUT);
        primary.server = None;
        if self.origin.is_some() {
            crate::replication_settings::cut(self.programs, &places.files, VOLUME)?;
        }
        primary.server = Some(Server::launch(self.programs, &places, &files, &launch, &is_over)?);
        Ok(())
    }

    /// Returns a running primary, as the supervisor or a failover would after a fault.
    pub(super) fn restart(&self, mut primary: Primary) -> Primary {
        if primary.files().failed().is_some() {
            primary = self.mount(primary.crash());
        }
        self.start(&mut primary).unwrap();
        primary
    }

    pub(super) fn session(&self) -> Result<Session, PostgresError> {
        Session::connect(&self.places("primary").address(), &|| false)
    }

    fn configure(&self, settings: &[&str]) {
        let session = self.session().unwrap();
        for setting in settings {
            session.ask(&format!("alter system set {setting}"), &|| false).unwrap();
        }
    }

    /// Commits `count` batches, and remembers those that are acknowledged.
    pub(super) fn commit(&mut self, session: &Session, count: u32) -> Result<(), PostgresError> {
        for _ in 0..count {
            let batch = self.next_batch;
            self.next_batch += 1;
            let rows = format!("select {batch}, generate_series(1, {ROWS}), repeat('x', 400)");
            session.ask(&format!("insert into public.ledger {rows}"), &|| false)?;
            self.acknowledged.push(batch);
        }
        Ok(())
    }

    /// Returns the acknowledged batches that the server called `name` lacks.
    pub(super) fn lost(&self, name: &str) -> Vec<u32> {
        let complete =
            format!("select batch from public.ledger group by 1 having count(*) = {ROWS}");
        let found = internal_role::query(&self.places(name).address(), &complete).unwrap();
        let found: Vec<u32> = found.lines().map(|batch| batch.parse().unwrap()).collect();
        self.acknowledged.iter().copied().filter(|batch| !found.contains(batch)).collect()
    }

    /// Checks that the server called `name` has every acknowledged commit and passes `pg_amcheck`,
    /// and that no server saw an I/O error.
    pub(super) fn verify(&self, name: &str) {
        assert_eq!(self.lost(name), [0; 0], "acknowledged commits are lost");
        let mut amcheck = self.programs.client("pg_amcheck");
        amcheck.args([
            "--heapallindexed",
            "--port",
            &PORT.to_string(),
            "--username",
            internal_role::ROLE,
        ]);
        let checked =
            amcheck.arg("--host").arg(self.places(name).sockets()).arg("postgres").output();
        let checked = checked.unwrap();
        assert!(checked.status.success(), "pg_amcheck failed: {checked:?}");
        if self.users == Users::Server {
            let log = self.log();
            // A postmaster that is shutting down on lost files fails to update its pid file.
            let mut errors = log.lines().filter(|line| line.contains("Input/output error"));
            assert_eq!(errors.find(|line| !line.starts_with("postmaster: ")), None);
        }
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.places("primary").log).unwrap_or_default()).into()
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("server log:\n{}", self.log());
        }
        ["primary", "replica"].iter().for_each(|name| crate::tidy(&self.places(name).files));
        let _ = fs::remove_dir_all(&self.directory);
    }
}
