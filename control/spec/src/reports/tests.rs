#![allow(clippy::unwrap_used)]

use std::thread;
use std::time::Duration;

use quorate_postgres::Reporter;
use quorate_postgres::server_notice::ServerNotice;
use quorate_volume::cluster_file::ClusterFile;

use super::*;
use crate::poll::poll_until;

const TIMEOUT: Duration = Duration::from_secs(20);

struct Machine {
    runtime: tempfile::TempDir,
    board: Arc<Board>,
}

impl Machine {
    fn start() -> Self {
        let runtime = tempfile::tempdir().unwrap();
        Self { board: serve(runtime.path()), runtime }
    }

    /// Returns the link of an instance that the board knows.
    fn link(&self, name: &str) -> SupervisorLink {
        let link = SupervisorLink::connect(self.runtime.path(), name).unwrap();
        link.update(|report| report.copy.pages = 1);
        assert!(poll_until(TIMEOUT, || self.board.local().contains_key(name)));
        link
    }

    fn open_writer(&self, name: &str, epoch: u64) -> Reporter {
        let reporter = self.link(name).writer(&self.runtime.path().join(name).join("files"));
        reporter.expect(epoch, 0);
        reporter.update(|report| report.is_started = true);
        reporter
    }

    fn primary(&self) -> Option<(u64, String)> {
        self.board.reports().primary_with_epoch()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.board.close();
    }
}

fn serve(runtime: &Path) -> Arc<Board> {
    let board = Arc::new(Board::new(DatabaseId::MAIN, runtime));
    let (served, listener) = (Arc::clone(&board), board.listen().ok());
    thread::spawn(move || served.serve(listener, || ()));
    board
}

#[test]
fn a_report_is_seen_as_soon_as_it_is_sent() {
    let machine = Machine::start();
    let writer = machine.open_writer("writer", 1);
    for round in 0..1000 {
        writer.update(|report| report.is_started = round % 2 == 0);
        assert_eq!(machine.primary().is_some(), round % 2 == 0);
    }
}

#[test]
fn a_fenced_primary_never_looks_current() {
    let machine = Machine::start();
    let _fenced = machine.open_writer("writer", 1);
    let successor = machine.open_writer("standby", 2);
    assert_eq!(machine.primary(), Some((2, "standby".into())));
    drop(successor);
    assert!(poll_until(TIMEOUT, || machine.primary().is_none()));

    let restarted = SupervisorLink::connect(machine.runtime.path(), "standby").unwrap();
    restarted.replica(Path::new("slot"), 0).explain(Some("starting"));
    assert!(poll_until(TIMEOUT, || machine.board.reports().replica_problem("standby").is_some()));
    assert_eq!(machine.board.reports().state(), Some(State { epoch: 2, is_open: false }));
}

#[test]
fn replicas_and_commands_learn_of_the_primary() {
    let machine = Machine::start();
    let replica = machine.link("reader1");
    let writer = machine.open_writer("writer", 7);
    assert!(poll_until(TIMEOUT, || replica.primary() == Some(writer.view())));
    assert_eq!(Reports::ask_at(machine.runtime.path()).last_server(), Some(writer.view()));
    machine.board.close();
    assert!(Reports::ask_at(machine.runtime.path()).is_unknown);
}

/// The replica then stops its server: the endpoints would keep sending it clients.
#[test]
fn a_frozen_supervisor_blocks_no_instance_and_gets_the_newest_report_afterwards() {
    let runtime = tempfile::tempdir().unwrap();
    let board = Arc::new(Board::new(DatabaseId::MAIN, runtime.path()));
    let listener = board.listen().ok();
    let server =
        SupervisorLink::connect(runtime.path(), "reader1").unwrap().replica(Path::new("slot"), 1);
    let is_sent = |round: &u64| server.try_update(|report| report.stored_bytes = Some(*round));
    assert!((0..1_000_000).take_while(is_sent).count() < 1_000_000);
    let stale = Some(ServerNotice::Stale("late".into()));
    assert!(!server.try_update(|report| report.notice.clone_from(&stale)));

    let served = Arc::clone(&board);
    thread::spawn(move || served.serve(listener, || ()));
    let is_stale =
        || board.reports().replica_servers("reader1").iter().any(|own| own.report.is_stale());
    assert!(poll_until(TIMEOUT, is_stale));
    board.close();
}

#[test]
fn an_instance_finds_the_next_supervisor_and_a_removed_socket_returns() {
    let runtime = tempfile::tempdir().unwrap();
    let link = SupervisorLink::connect(runtime.path(), "writer").unwrap();
    link.writer(&runtime.path().join("writer/files")).expect(3, 0);
    let board = serve(runtime.path());
    assert!(poll_until(TIMEOUT, || board.reports().state().is_some()));
    std::fs::remove_file(channel::socket(runtime.path())).unwrap();
    assert!(poll_until(TIMEOUT, || Reports::ask_at(runtime.path()).state().is_some()));
    board.close();
}

#[test]
fn a_drained_replica_stays_so_while_it_is_removed() {
    let machine = Machine::start();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/2");
    let mut file = ClusterFile::load(&golden).unwrap().unwrap();
    let assign = |file: &ClusterFile| {
        machine.board.assign(|| Some((InstanceSpec::load(&golden).unwrap(), file.clone())));
    };
    let [first, other] = ["reader1", "reader3"].map(|name| machine.link(name));
    let serves_reads = || [&first, &other].map(|link| link.spec().unwrap().serves_reads);
    assert_eq!(first.await_spec(|| false), None);
    assign(&file);
    assert_eq!(serves_reads(), [true, true]);
    file.draining.push("reader1".into());
    assign(&file);
    assert_eq!(serves_reads(), [false, true]);
    file.draining.clear();
    file.replicas.remove(0);
    assign(&file);
    assert_eq!(serves_reads(), [false, true]);
}

#[test]
fn a_writer_serves_reads_only_if_the_settings_say_so() {
    let machine = Machine::start();
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/2");
    let file = ClusterFile::load(&golden).unwrap().unwrap();
    let link = machine.link(&file.writer.name);
    for standby_reads in [false, true, false] {
        let mut spec = InstanceSpec::load(&golden).unwrap();
        spec.settings.standby_reads = standby_reads;
        machine.board.assign(|| Some((spec, file.clone())));
        assert_eq!(link.spec().unwrap().serves_reads, standby_reads);
    }
}

#[test]
fn the_problem_of_a_writer_ends_with_its_restart() {
    let machine = Machine::start();
    let failing = machine.link("writer");
    let reporter = failing.writer(&machine.runtime.path().join("writer/files"));
    reporter.expect(1, 0);
    reporter.explain(Some("a setting is wrong"));
    drop((failing, reporter));
    assert_eq!(machine.board.reports().problems().len(), 1);
    let _restarted = machine.link("writer");
    assert!(poll_until(TIMEOUT, || machine.board.reports().problems().is_empty()));
    assert_eq!(machine.board.reports().state().unwrap().epoch, 1);
}

#[test]
fn a_second_process_under_a_name_leaves_the_first_alone() {
    let machine = Machine::start();
    let _running = machine.open_writer("writer", 1);
    let mistake = SupervisorLink::connect(machine.runtime.path(), "writer").unwrap();
    // The board has then accepted it.
    assert!(poll_until(TIMEOUT, || mistake.primary().is_some()));
    drop(mistake);
    assert!(!poll_until(Duration::from_secs(1), || machine.primary().is_none()));
}

/// It reads the outcome of the shutdown from its own writers.
#[test]
fn a_machine_does_not_take_the_primary_of_another_for_its_own() {
    let machine = Machine::start();
    let file = ClusterFile::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/2"));
    let file = file.unwrap().unwrap();
    let _other = machine.open_writer("db2", 2);
    assert_eq!(machine.board.reports().own_state(&file), None);
    let _own = machine.open_writer("writer", 1);
    assert_eq!(machine.board.reports().own_state(&file).map(|state| state.epoch), Some(1));
}

#[test]
fn the_writer_of_another_database_never_becomes_the_primary() {
    let machine = Machine::start();
    let _own = machine.open_writer("writer", 1);
    let other = SupervisorLink::connect(machine.runtime.path(), "branch.standby").unwrap();
    let server = other.writer(Path::new("files"));
    server.update(|report| (report.epoch, report.is_started) = (Some(9), true));
    assert!(poll_until(TIMEOUT, || machine.board.local().contains_key("standby")));
    machine.board.set_remote([("db2".into(), other.report())].into());
    assert_eq!(machine.primary(), Some((1, "writer".into())));
    assert_eq!(other.primary(), None);
}
