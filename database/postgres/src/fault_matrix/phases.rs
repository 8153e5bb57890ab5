//! What happens in each phase while a fault is armed.

use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;

use quorate_fs::fuse::KernelCache;
use quorate_fs::mounting::Mounting;
use quorate_fs::timeouts;
use rustix::process::Signal;

use super::rig::{CLEAN, CRASHED, CRASHED_MINIMAL, Primary, Rig, require_postgres, wait_until};
use super::volume::{Faulty, Image, Injector, Memory, STALL};
use super::{Cell, Class, FailedWrites, Fault, Operation, Phase};
use crate::replica::{self, ReadReplica, ReplicaOptions};
use crate::sql::Session;
use crate::{PORT, PostgresError, internal_role};

/// Queries that read each class of file.
const READS: [&str; 4] = [
    "select sum(length(padding)) from public.ledger",
    "select length(pg_read_binary_file('pg_wal/' || pg_walfile_name(pg_current_wal_lsn())))",
    "select from pg_control_checkpoint()",
    "select length(pg_read_binary_file('pg_xact/0000'))",
];

/// Runs one cell, and panics unless its fault fires and nothing is lost.
pub(super) fn run(cell: Cell) {
    match cell.phase {
        Phase::Recovery | Phase::Promotion | Phase::Clone | Phase::Backtrack => recover(cell),
        Phase::Running => running(cell),
        Phase::Shutdown => shut_down(cell),
        Phase::Replica => replicate(cell),
    }
}

fn read(session: &Session) -> Result<(), PostgresError> {
    READS.iter().try_for_each(|query| session.ask(query, &|| false).map(drop))
}

/// Reads, writes and syncs each class of file.
fn exercise(rig: &mut Rig) -> Result<(), PostgresError> {
    let session = rig.session()?;
    rig.commit(&session, 8)?;
    session.ask("checkpoint", &|| false)?;
    read(&session)?;
    rig.commit(&session, 1)
}

/// Checks that a client saw at most a lost connection or a shutdown.
fn check_client(outcome: Result<(), PostgresError>) {
    let code = outcome.as_ref().err().and_then(PostgresError::sqlstate);
    assert!(code.is_none_or(|code| code.starts_with("57P")), "a client saw: {outcome:?}");
}

/// Ends the phase, brings the primary back if the fault stopped it, and checks its data.
fn finish(rig: &Rig, mut primary: Primary, cell: Cell) {
    rig.plan.disarm();
    // A write may still be waiting in a batch.
    let _ = primary.files().sync_all();
    assert!(rig.plan.has_fired(), "the fault did not fire");
    if cell.is_transient() {
        assert!(primary.is_running(), "a transient fault stopped the server");
    } else {
        wait_until("the server is stopped", || !primary.is_running());
        primary = rig.restart(primary);
    }
    rig.verify("primary");
    primary.crash();
}

fn recover(cell: Cell) {
    let mut rig = Rig::new().after_crash();
    // The replay of a standby writes only these, and syncs only the first. Crash recovery ends
    // with a checkpoint, which does the rest.
    let is_in_replay = matches!(
        (cell.operation, cell.class),
        (Operation::Read, _) | (_, Class::Control) | (Operation::Write, Class::Relation)
    );
    let image = match cell.phase {
        Phase::Recovery if !is_in_replay => CRASHED_MINIMAL.clone(),
        Phase::Clone => {
            rig.origin = Some(CRASHED.clone());
            Image::default()
        }
        Phase::Backtrack => {
            rig.backtrack_epoch = 2;
            CRASHED.clone()
        }
        _ => CRASHED.clone(),
    };
    let mut primary = rig.mount(image);
    rig.plan.arm(cell);
    // These two phases include the first queries and the first checkpoint.
    if rig.start(&mut primary).is_ok() && matches!(cell.phase, Phase::Promotion | Phase::Clone) {
        check_client(exercise(&mut rig));
    }
    finish(&rig, primary, cell);
}

fn running(cell: Cell) {
    let mut rig = Rig::new();
    let mut primary = rig.mount(CLEAN.clone());
    rig.start(&mut primary).unwrap();
    rig.plan.arm(cell);
    check_client(exercise(&mut rig));
    finish(&rig, primary, cell);
}

fn shut_down(cell: Cell) {
    let mut rig = Rig::new();
    let mut primary = rig.mount(CLEAN.clone());
    rig.start(&mut primary).unwrap();
    let (server, session) = (primary.server.take().unwrap(), rig.session().unwrap());
    rig.commit(&session, 8).unwrap();
    rig.plan.arm(cell);
    if cell.operation == Operation::Read {
        // The shutdown checkpoint reads nothing, but a session that is being drained does.
        server.signal(Signal::TERM);
        check_client(read(&session));
    }
    drop(session);
    let is_hurried = cell.fault == Fault::Stall && cell.random(2) == 0;
    let stopped = server.shut_down(if is_hurried { STALL / 2 } else { timeouts::shutdown() });
    let is_clean = stopped.is_ok() && primary.files().sync_all().is_ok();
    rig.plan.disarm();
    assert!(rig.plan.has_fired(), "the fault did not fire");
    assert!(is_clean || is_hurried || !cell.is_transient(), "it was forced: {stopped:?}");
    let primary = rig.restart(primary);
    rig.verify("primary");
    let unlogged =
        internal_role::query(&rig.places("primary").address(), "table public.scratch").unwrap();
    assert!(!is_clean || unlogged == "1", "a shutdown that reported success was a crash");
    primary.crash();
}

/// A read replica with its files.
struct Replica {
    follower: Result<ReadReplica, PostgresError>,
    mounting: Mounting<Faulty<Memory>>,
    _injector: Arc<Injector>,
}

impl Replica {
    fn start(rig: &Rig, primary: &Primary, settings: &[&str]) -> Self {
        let pages = Faulty::new(Memory::new(primary.volume.image()), &rig.plan);
        let mounting = rig.mount_pages("replica", pages, KernelCache::All);
        let (files, places) = (mounting.files(), rig.places("replica"));
        let _injector = files.install(Injector(Arc::clone(&rig.plan)));
        let leader = rig.places("primary").reporter.view();
        let mut options = ReplicaOptions::new("replica", PORT);
        options.settings = settings.iter().map(ToString::to_string).collect();
        let is_over = || files.failed().is_some();
        let follower =
            ReadReplica::launch(rig.programs, &places, files, leader, &options, &is_over);
        Self { follower, mounting, _injector }
    }

    /// Waits until it has replayed all commits.
    fn catch_up(&mut self) -> Result<(), PostgresError> {
        let files = self.mounting.files();
        let follower = self.follower.as_mut().map_err(|_| PostgresError::Ended)?;
        follower.open(files, &|| files.failed().is_some())
    }

    fn is_running(&mut self) -> bool {
        let is_running = self.follower.as_mut().is_ok_and(|it| it.failed().unwrap().is_none());
        is_running && self.mounting.files().failed().is_none()
    }
}

fn replicate(cell: Cell) {
    let mut rig = Rig::new();
    let mut primary = rig.mount_with(CLEAN.clone(), &Arc::default());
    rig.start(&mut primary).unwrap();
    let session = rig.session().unwrap();
    rig.commit(&session, 8).unwrap();
    replica::prepare(&rig.places("primary").address(), &|| false).unwrap();
    rig.plan.arm(cell);
    // A replica normally syncs nothing.
    let settings: &[&str] = if cell.operation == Operation::Sync { &["fsync=on"] } else { &[] };
    let mut replica = Replica::start(&rig, &primary, settings);
    rig.commit(&session, 4).unwrap();
    session.ask("checkpoint", &|| false).unwrap();
    let server = rig.places("replica").address();
    check_client(
        replica.catch_up().and_then(|()| internal_role::query(&server, "checkpoint").map(drop)),
    );
    // The kernel would write its cache back within half a minute.
    let _ = rustix::fs::syncfs(File::open(replica.mounting.at()).unwrap());
    wait_until("the fault fires", || rig.plan.has_fired());
    rig.plan.disarm();
    let _ = replica.mounting.files().sync_all();
    if cell.is_transient() {
        assert!(replica.is_running(), "a transient fault stopped the replica");
    } else {
        wait_until("the replica is stopped", || !replica.is_running());
        drop(replica);
        replica = Replica::start(&rig, &primary, &[]);
    }
    replica.catch_up().unwrap();
    rig.verify("replica");
    drop(replica);
    primary.crash();
}

/// The kernel writes a replica's cache back on behalf of no process. It reports a failure later, to
/// whichever process closes the file.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failed_writeback_stops_a_replica_before_it_is_reported() {
    require_postgres();
    let rig = Rig::new();
    let mut primary = rig.mount(CLEAN.clone());
    rig.start(&mut primary).unwrap();
    replica::prepare(&rig.places("primary").address(), &|| false).unwrap();
    let mut replica = Replica::start(&rig, &primary, &[]);
    replica.catch_up().unwrap();
    let session = Session::connect(&rig.places("replica").address(), &|| false).unwrap();
    // From now on the query needs no file.
    session.ask("select 1", &|| false).unwrap();
    let _gate = replica.mounting.files().install(FailedWrites("cached".into()));
    let mut file = File::create(replica.mounting.at().join("cached")).unwrap();
    file.write_all(b"only in the kernel").unwrap();
    file.sync_all().unwrap_err();
    let outcome = session.ask("select 1", &|| false).map(drop);
    assert!(outcome.is_err(), "a backend has outlived the failure");
    check_client(outcome);
    drop(replica);
    primary.crash();
}
