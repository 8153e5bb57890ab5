//! Three services in one process, with real sockets and directories. Only a test tends them.
#![allow(clippy::indexing_slicing, clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use parking_lot::Mutex;
use quorate_decisions::custody::{Contents, Placement, Roster, Stamp, ZONES_MIN};
use quorate_runtime::clock::Clock;

use super::copy::LocalCopy;
use super::copy::stamp_file::STAMP_FILE;
use super::machines::{HistoryMachines, HistoryView};
use super::server::HistoryServer;
use super::service::{HistoryReport, HistoryService};
use super::{Message, Order, Refusal, Reply, SOCKET, VERSION};
use crate::bucket::{Bucket, Listed};
use crate::settings::{BackupSettings, Location};
use crate::{BackupError, elapsed};

mod damage;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Only ends a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(120);

struct Network {
    home: tempfile::TempDir,
    roster: Mutex<Option<Roster<String>>>,
    running: Mutex<BTreeSet<String>>,
    /// The pairs of machines that do not reach each other.
    broken: Mutex<BTreeSet<BTreeSet<String>>>,
    /// A machine that has not learned of later rosters, and the last one that it knows.
    stale: Mutex<Option<(String, Roster<String>)>>,
    /// Whether each call of `tend` audits the copies.
    is_audit_due: AtomicBool,
    /// Runs before each order to a copy.
    before_order: Mutex<Option<Box<dyn FnMut() + Send>>>,
}

/// The files whose disk fails to read them.
static UNREADABLE: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

pub(super) fn check_readable(path: &Path) -> io::Result<()> {
    if UNREADABLE.lock().contains(path) { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
}

impl Network {
    fn connects(&self, from: &str, to: &str) -> bool {
        let pair = BTreeSet::from([from.into(), to.into()]);
        pair.is_subset(&self.running.lock()) && !self.broken.lock().contains(&pair)
    }
}

struct Machine(String, Arc<Network>);

impl HistoryMachines for Machine {
    fn own(&self) -> &str {
        &self.0
    }

    fn directory(&self) -> io::Result<PathBuf> {
        self.1.before_order.lock().iter_mut().for_each(|run| run());
        Ok(self.1.home.path().join(&self.0).join("history"))
    }

    fn socket(&self, machine: &str) -> PathBuf {
        self.1.home.path().join(machine).join(SOCKET)
    }

    fn is_reachable(&self, machine: &str) -> bool {
        self.1.connects(&self.0, machine)
    }

    fn detour(&self, machine: &str) -> Option<String> {
        let leads_there = |via: &&str| self.is_reachable(via) && self.1.connects(via, machine);
        NAMES.into_iter().find(leads_there).map(String::from)
    }

    fn lacks_quorum(&self, _: &str) -> bool {
        false
    }

    fn is_preferred(&self) -> bool {
        let reached = Vec::from_iter(NAMES.into_iter().filter(|name| self.is_reachable(name)));
        reached.len() > 1 && reached.last() == Some(&self.own())
    }

    fn view(&self) -> Option<HistoryView> {
        let stale = self.1.stale.lock().clone().filter(|(machine, _)| *machine == self.0);
        let holders = NAMES.map(|name| (name.into(), name.into())).into();
        Some(HistoryView {
            founding: 1,
            roster: stale.map(|(_, roster)| roster).or_else(|| self.1.roster.lock().clone()),
            placement: Placement { holders, zones: ZONES_MIN },
            machines: NAMES.map(String::from).into(),
        })
    }

    fn update(&self, change: &dyn Fn(&mut Roster<String>)) -> io::Result<Roster<String>> {
        if NAMES.into_iter().filter(|name| self.is_reachable(name)).count() < 2 {
            return Err(io::Error::other("no quorum"));
        }
        let mut roster = self.1.roster.lock();
        let roster = roster.get_or_insert_with(|| Roster::new(self.0.clone()));
        (0..2).for_each(|_| change(roster));
        Ok(roster.clone())
    }

    fn audit_interval(&self) -> Duration {
        if self.1.is_audit_due.load(Ordering::Relaxed) { Duration::ZERO } else { Duration::MAX }
    }
}

struct Cluster {
    network: Arc<Network>,
    services: BTreeMap<&'static str, (Arc<HistoryService>, HistoryServer)>,
}

impl Cluster {
    fn stopped() -> Self {
        let network = Network {
            home: tempfile::tempdir().unwrap(),
            roster: Mutex::default(),
            running: Mutex::default(),
            broken: Mutex::default(),
            stale: Mutex::default(),
            is_audit_due: false.into(),
            before_order: Mutex::default(),
        };
        NAMES.iter().for_each(|name| fs::create_dir(network.home.path().join(name)).unwrap());
        Self { network: Arc::new(network), services: BTreeMap::new() }
    }

    /// Returns a cluster with three copies, whose keeper is `c`.
    fn new() -> Self {
        let mut cluster = Self::stopped();
        cluster.start(&NAMES);
        cluster.settle(&NAMES);
        cluster
    }

    fn start(&mut self, names: &[&'static str]) {
        for name in names {
            let machine = Machine(name.to_string(), Arc::clone(&self.network));
            let service = Arc::new(HistoryService::new(Arc::new(machine)));
            let server = service.listen().unwrap();
            self.services.insert(name, (service, server));
            self.network.running.lock().insert(name.to_string());
        }
    }

    fn stop(&mut self, names: &[&str]) {
        for name in names {
            self.network.running.lock().remove(*name);
            self.services.remove(*name).unwrap().0.resign();
        }
    }

    fn cut(&self, pairs: &[[&str; 2]]) {
        *self.network.broken.lock() = pairs.iter().map(|it| it.map(String::from).into()).collect();
    }

    /// Tends all services until a keeper's report `is_final`.
    fn tend_until(&self, is_final: impl Fn(&HistoryReport) -> bool) -> HistoryReport {
        let started = Clock::start();
        loop {
            let reports = Vec::from_iter(self.services.values().filter_map(|it| it.0.tend()));
            if let Some(report) = reports.iter().find(|report| is_final(report)) {
                return report.clone();
            }
            assert!(elapsed(started) < TIMEOUT, "{reports:?}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits until exactly these copies are current, and checks that they are equal.
    fn settle(&self, names: &[&str]) {
        self.tend_until(|report| report.outage.is_none() && report.current.iter().eq(names));
        assert!(names.iter().all(|name| self.objects(name) == self.objects(names[0])));
    }

    fn bucket(&self, name: &str) -> Bucket {
        open(self.network.home.path().join(name).join(SOCKET))
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.network.home.path().join(name).join("history")
    }

    /// Returns what the disk of a machine has.
    fn objects(&self, name: &str) -> Files {
        let mut files = files(&self.directory(name));
        let others = [STAMP_FILE, "checksums/", "replaced/"];
        files.retain(|name, _| !others.iter().any(|other| name.starts_with(other)));
        files
    }

    fn roster(&self) -> Roster<String> {
        self.network.roster.lock().clone().unwrap()
    }
}

type Files = BTreeMap<String, Vec<u8>>;

fn open(path: PathBuf) -> Bucket {
    Bucket::create(&BackupSettings::new(Location::Directory(path))).unwrap()
}

fn files(directory: &Path) -> Files {
    let bucket = open(directory.into());
    let read = |object: Listed| (object.name.clone(), bucket.get(&object.name).unwrap());
    bucket.list("").unwrap().into_iter().map(read).collect()
}

/// Replaces all that `directory` has.
fn restore(directory: &Path, files: &Files) {
    let _ = fs::remove_dir_all(directory);
    let bucket = open(directory.into());
    files.iter().for_each(|(name, bytes)| bucket.put(name, bytes.clone()).unwrap());
}

fn of(objects: &[(&str, &str)]) -> Files {
    objects.iter().map(|(name, text)| (name.to_string(), text.as_bytes().into())).collect()
}

fn is_outage<T>(outcome: crate::Result<T>) -> bool {
    matches!(outcome, Err(BackupError::Unavailable { .. }))
}

const EARLIER: [(&str, &str); 4] = [
    ("layers/1/1", "kept"),
    ("snapshots/1_deleted", ""),
    ("heartbeat.json", "1"),
    ("parts/1/0", "x"),
];

const LATER: [(&str, &str); 4] = [
    ("layers/1/1", "kept"),
    ("snapshots/2_new", ""),
    ("heartbeat.json", "2"),
    ("layers/2/2", "new"),
];

fn write_earlier(bucket: &Bucket) {
    EARLIER.into_iter().for_each(|(name, text)| bucket.put(name, text).unwrap());
}

/// Creates, overwrites and deletes objects.
fn write_later(bucket: &Bucket) {
    LATER[1..].iter().for_each(|(name, text)| bucket.put(name, *text).unwrap());
    ["snapshots/1_deleted", "parts/1/0"].into_iter().for_each(|name| bucket.delete(name).unwrap());
}

#[test]
fn the_history_behaves_like_a_directory() {
    let exercise = |bucket: &Bucket| {
        let sizes =
            |all: Vec<Listed>| Vec::from_iter(all.into_iter().map(|it| (it.name, it.bytes)));
        let large = vec![7; 3 << 20];
        vec![
            format!("{:?}", bucket.put("layers/1/1", large.clone())),
            format!("{:?}", bucket.get("layers/1/1").map(|bytes| bytes == large)),
            format!("{:?}", bucket.put_new("owners/1", b"first".into())),
            format!("{:?}", bucket.put_new("owners/1", b"second".into())),
            format!(
                "{:?}",
                [1..100, 1..3, 50..100].map(|range| bucket.get_range("owners/1", range))
            ),
            format!(
                "{:?}",
                bucket.head("owners/1").map(|object| (object.bytes, object.modified > 0))
            ),
            format!("{:?}", bucket.list("layers").map(sizes)),
            format!("{:?}", bucket.directories("layers")),
            format!("{:?}", [bucket.delete("owners/1"), bucket.delete("owners/1")]),
            format!("{:?}", bucket.get("owners/1")),
            format!("{:?}", bucket.disk_space().map(|disk| disk.total)),
        ]
    };
    let cluster = Cluster::new();
    let expected = exercise(&open(cluster.network.home.path().join("local")));
    assert_eq!(exercise(&cluster.bucket("a")), expected);
    assert!(cluster.bucket("a").put(STAMP_FILE, "x").is_err());
    for path in ["", "layers", "layers/1", "layers/1/1", STAMP_FILE] {
        let mode = fs::metadata(cluster.directory("b").join(path)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{path}");
    }
}

#[test]
fn each_machine_in_turn_is_lost_and_replaced() {
    let mut cluster = Cluster::new();
    let mut expected = Files::new();
    for lost in ["c", "b", "a"] {
        let others = Vec::from_iter(NAMES.into_iter().filter(|name| *name != lost));
        cluster.stop(&[lost]);
        fs::remove_dir_all(cluster.directory(lost)).unwrap();
        cluster.settle(&others);
        let name = format!("snapshots/1_without-{lost}");
        cluster.bucket(others[0]).put(&name, "").unwrap();
        expected.insert(name, Vec::new());
        assert!(others.iter().all(|other| cluster.objects(other) == expected));
        cluster.start(&[lost]);
        cluster.settle(&NAMES);
    }
    assert_eq!((cluster.objects("a"), cluster.roster().lost), (expected, None));
}

#[test]
fn an_older_copy_gets_only_what_has_changed() {
    let mut cluster = Cluster::new();
    write_earlier(&cluster.bucket("a"));
    let kept = fs::File::open(cluster.directory("c").join("layers/1/1")).unwrap();
    cluster.stop(&["c"]);
    cluster.settle(&["a", "b"]);
    write_later(&cluster.bucket("a"));
    // The machine with the older copy becomes the keeper.
    cluster.stop(&["b"]);
    cluster.start(&["c"]);
    cluster.settle(&["a", "c"]);
    assert_eq!((cluster.roster().keeper, cluster.objects("c")), ("c".into(), of(&LATER)));
    assert_eq!(kept.metadata().unwrap().nlink(), 1);
}

#[test]
fn an_emptied_or_reverted_copy_replaces_nothing() {
    for (faulty, is_emptied, restarts) in NAMES[1..]
        .iter()
        .flat_map(|name| [true, false].map(|is_emptied| (*name, is_emptied)))
        .flat_map(|(name, is_emptied)| [true, false].map(|restarts| (name, is_emptied, restarts)))
    {
        let mut cluster = Cluster::new();
        write_earlier(&cluster.bucket("a"));
        let older = if is_emptied { Files::new() } else { files(&cluster.directory(faulty)) };
        write_later(&cluster.bucket("a"));
        restore(&cluster.directory(faulty), &older);
        if restarts {
            cluster.stop(&NAMES);
            cluster.start(&NAMES);
        } else {
            assert_eq!(cluster.bucket("a").get("heartbeat.json").unwrap(), b"2");
        }
        cluster.settle(&NAMES);
        assert_eq!((cluster.objects(faulty), cluster.roster().lost), (of(&LATER), None));
    }
}

#[test]
fn a_keeper_waits_for_a_machine_that_may_have_the_newest_copy() {
    for is_emptied in [true, false] {
        let mut cluster = Cluster::new();
        write_earlier(&cluster.bucket("a"));
        cluster.stop(&["a"]);
        cluster.settle(&["b", "c"]);
        let older = if is_emptied { Files::new() } else { files(&cluster.directory("c")) };
        write_later(&cluster.bucket("b"));
        cluster.stop(&["b", "c"]);
        restore(&cluster.directory("c"), &older);
        cluster.start(&["a", "c"]);
        let outage = cluster.tend_until(|_| true).outage.unwrap();
        assert!(outage.contains("its newest copy may be on `b`"), "{outage}");
        assert!(is_outage(cluster.bucket("a").get("snapshots/2_new")));
        cluster.start(&["b"]);
        cluster.settle(&NAMES);
        assert_eq!(cluster.objects("a"), of(&LATER));
    }
}

#[test]
fn the_loss_of_all_current_copies_is_recorded_and_an_older_one_is_used() {
    let mut cluster = Cluster::new();
    write_earlier(&cluster.bucket("a"));
    cluster.stop(&["a"]);
    cluster.settle(&["b", "c"]);
    cluster.stop(&["b", "c"]);
    ["b", "c"].into_iter().for_each(|name| fs::remove_dir_all(cluster.directory(name)).unwrap());
    cluster.start(&["b", "c"]);
    assert!(cluster.tend_until(|_| true).outage.unwrap().contains("may be on `a`"));
    cluster.start(&["a"]);
    cluster.settle(&NAMES);
    assert!(cluster.objects("b") == of(&EARLIER) && cluster.roster().lost.is_some());
}

/// A missing object would make a writer give up a backtrack, or start a new full copy.
#[test]
fn a_single_copy_acknowledges_nothing_and_reports_no_loss() {
    let mut cluster = Cluster::new();
    let bucket = cluster.bucket("c");
    cluster.stop(&["a", "b"]);
    assert!(is_outage(bucket.put("snapshots/1_one", "")));
    assert!(is_outage(bucket.get("snapshots/1_one")) && is_outage(bucket.get("owners/1")));
    assert_eq!(cluster.tend_until(|_| true).outage.unwrap(), "its only current copy is on `c`");
    cluster.stop(&["c"]);
    assert!(is_outage(bucket.get("owners/1")));
}

#[test]
fn a_keeper_that_cannot_start_gives_clients_the_cause() {
    let mut cluster = Cluster::new();
    cluster.stop(&NAMES);
    cluster.start(&["c"]);
    assert_eq!(cluster.tend_until(|_| true).outage.unwrap(), "no quorum");
    let error = cluster.bucket("c").get("owners/1").unwrap_err().to_string();
    assert!(error.contains("no quorum"), "{error}");
}

#[test]
fn a_superseded_keeper_neither_reads_nor_writes() {
    let cluster = Cluster::new();
    write_earlier(&cluster.bucket("c"));
    *cluster.network.stale.lock() = Some(("c".into(), cluster.roster()));
    cluster.cut(&[["a", "c"], ["b", "c"]]);
    let new = &cluster.services["b"].0;
    let started = Clock::start();
    while new.tend().is_none_or(|report| report.outage.is_some()) {
        assert!(elapsed(started) < TIMEOUT);
    }
    write_later(&cluster.bucket("a"));
    cluster.cut(&[]);
    let old = cluster.bucket("c");
    assert!(is_outage(old.get("heartbeat.json")) && is_outage(old.delete("layers/1/1")));
    *cluster.network.stale.lock() = None;
    cluster.settle(&NAMES);
    assert_eq!(cluster.objects("c"), of(&LATER));
}

#[test]
fn one_broken_link_changes_no_keeper_and_stops_no_client() {
    let cluster = Cluster::new();
    cluster.cut(&[["a", "c"]]);
    write_earlier(&cluster.bucket("a"));
    cluster.settle(&["b", "c"]);
    assert_eq!((cluster.roster().generation(), cluster.objects("b")), (1, of(&EARLIER)));
}

#[test]
fn one_of_competing_creations_wins() {
    let cluster = Cluster::new();
    let buckets = NAMES.map(|name| (name, cluster.bucket(name)));
    for number in 0..10 {
        let object = &format!("owners/{number}");
        let stored = thread::scope(|scope| {
            let threads = buckets.each_ref().map(|(name, bucket)| {
                scope.spawn(move || bucket.put_new(object, name.as_bytes().into()).unwrap())
            });
            BTreeSet::from(threads.map(|thread| thread.join().unwrap()))
        });
        assert_eq!(stored.len(), 1);
    }
    cluster.settle(&NAMES);
}

#[test]
fn a_copy_joins_while_objects_are_written_and_deleted() {
    let mut cluster = Cluster::new();
    cluster.stop(&["a"]);
    let bucket = cluster.bucket("b");
    (0..50).for_each(|number| bucket.put(&format!("layers/1/{number}"), "x").unwrap());
    cluster.start(&["a"]);
    let has_joined = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..).take_while(|_| !has_joined.load(Ordering::Relaxed)) {
                bucket.put("heartbeat.json", format!("{number:09}")).unwrap();
                bucket.put(&format!("layers/0/{number}"), "x").unwrap();
                bucket.delete(&format!("layers/1/{number}")).unwrap();
            }
        });
        cluster.tend_until(|report| report.current.len() == 3);
        has_joined.store(true, Ordering::Relaxed);
    });
    cluster.settle(&NAMES);
}

#[test]
fn a_full_disk_costs_only_its_copy_and_full_disks_can_be_freed() {
    let cluster = Cluster::new();
    let bucket = cluster.bucket("a");
    write_earlier(&bucket);
    let fill =
        |name| std::os::unix::fs::symlink("/dev/full", cluster.directory(name).join("draft#1"));
    fill("c").unwrap();
    bucket.put("heartbeat.json", "2").unwrap();
    assert!(cluster.roster().copies().iter().eq(["a", "b"]));
    cluster.settle(&NAMES);
    ["b", "c"].into_iter().try_for_each(fill).unwrap();
    let request = super::Request::Put { name: "owners/1".into(), is_new: false };
    let link = super::link::Link::new(cluster.network.home.path().join("c").join(SOCKET));
    let reply = link.call(&Message::Request(request), &[b"x"], TIMEOUT, &|| true);
    assert_eq!(reply.unwrap().unwrap_err(), Refusal::Full);
    bucket.delete("parts/1/0").unwrap();
    cluster.settle(&NAMES);
    assert!(cluster.objects("a").keys().eq([
        "heartbeat.json",
        "layers/1/1",
        "snapshots/1_deleted"
    ]));
}

#[test]
fn the_history_of_one_machine_is_copied_and_any_other_is_set_aside() {
    let mut cluster = Cluster::stopped();
    *cluster.network.roster.lock() = Some(Roster::inherited("a".into()));
    restore(&cluster.directory("a"), &of(&LATER));
    restore(&cluster.directory("b"), &of(&EARLIER));
    let (directory, copy) = (cluster.directory("c"), LocalCopy::default());
    restore(&directory, &of(&EARLIER));
    let session = copy.seal(&directory, 2, 9, &|| ()).unwrap().sealed.unwrap().session;
    let stamp = Order::Stamp(Stamp { generation: 9, sequence: 9 });
    copy.obey(&directory, session, stamp, &[], &|| ()).unwrap();
    let foreign = files(&directory);
    cluster.start(&["b", "c"]);
    assert!(cluster.tend_until(|_| true).outage.unwrap().contains("may be on `a`"));
    cluster.start(&["a"]);
    cluster.settle(&NAMES);
    assert_eq!((cluster.objects("c"), cluster.roster().lost), (of(&LATER), None));
    for (name, expected) in [("b", of(&EARLIER)), ("c", foreign)] {
        let entries = fs::read_dir(cluster.network.home.path().join(name)).unwrap().flatten();
        let mut aside = entries.filter(|it| it.file_name().to_str().unwrap().contains(".before-"));
        assert_eq!(files(&aside.next().unwrap().path()), expected);
    }
}

#[test]
fn a_relay_turns_to_the_next_machine() {
    let mut cluster = Cluster::new();
    let home = cluster.network.home.path().to_owned();
    let deep = home.join("d".repeat(120));
    fs::create_dir(&deep).unwrap();
    let machines = NAMES.map(|name| home.join(name).join(SOCKET)).into();
    let _relay = HistoryServer::relay(&deep.join(SOCKET), machines).unwrap();
    let bucket = open(deep.join(SOCKET));
    write_earlier(&bucket);
    cluster.stop(&["a"]);
    assert_eq!(bucket.get("layers/1/1").unwrap(), b"kept");
}

#[test]
fn a_late_write_of_an_earlier_session_is_refused() {
    let (home, copy) = (tempfile::tempdir().unwrap(), LocalCopy::default());
    let seal =
        |generation| copy.seal(home.path(), 1, generation, &|| ()).map(|it| it.sealed.unwrap());
    let write = Order::Write {
        name: "owners/1".into(),
        is_deletion: false,
        is_damaged: false,
        stamp: None,
    };
    let [earlier, later] = [2, 2].map(|generation| seal(generation).unwrap().session);
    copy.obey(home.path(), later, Order::Begin, &[], &|| ()).unwrap();
    assert!(copy.obey(home.path(), earlier, write.clone(), &[], &|| ()).is_err());
    assert_eq!(seal(1), Err(Refusal::Superseded));
    copy.obey(home.path(), later, write, &[], &|| ()).unwrap();
}

#[test]
fn the_golden_stamp_is_read_and_written() {
    let (home, copy) = (tempfile::tempdir().unwrap(), LocalCopy::default());
    let (path, golden) =
        (home.path().join(STAMP_FILE), include_str!("../../../golden/copy-1.json"));
    restore(home.path(), &of(&EARLIER));
    fs::write(&path, golden).unwrap();
    let sealed = copy.seal(home.path(), 7, 3, &|| ()).unwrap().sealed.unwrap();
    assert!(!sealed.is_suspect);
    let Contents::Stamped(stamp) = sealed.contents else { panic!("{sealed:?}") };
    copy.obey(home.path(), sealed.session, Order::Stamp(stamp), &[], &|| ()).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), format!("{:256}", golden.trim_end()));
    fs::write(&path, golden.replace("\"generation\":3", "\"generation\":7")).unwrap();
    assert_eq!(
        copy.seal(home.path(), 7, 3, &|| ()).unwrap().sealed.unwrap().contents,
        Contents::Unstamped
    );
    fs::write(&path, golden.replace("\"format\":1", "\"format\":2")).unwrap();
    assert!(matches!(copy.seal(home.path(), 7, 3, &|| ()), Err(Refusal::Failed(_))));
}

#[test]
fn the_golden_messages_are_read_whole() {
    for line in include_str!("../../../golden/remote-2.txt").lines() {
        let written = match serde_json::from_str::<(u32, Message)>(line) {
            Ok((_, message)) => serde_json::to_string(&(VERSION, message)),
            Err(_) => {
                let (_, reply): (u32, Reply) = serde_json::from_str(line).unwrap();
                serde_json::to_string(&(VERSION, reply))
            }
        };
        assert_eq!(written.unwrap(), line);
    }
}
