//! Load from a client machine: pgbench, and sessions that record which rows were acknowledged.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};

use super::machines::{Login, output_of};
use super::{Process, wait_long_until};

/// With these, libpq notices a machine that has gone silent.
const TIMEOUTS: &str =
    "connect_timeout=10 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1";

/// A commit that takes this long on an open connection counts as failed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(45);

/// The pause between a session's commits, and before it reconnects. It is the resolution of
/// [`Outcome::longest_pause`].
const INTERVAL: Duration = Duration::from_millis(10);

/// The exit code of `psql` if it has no connection, or has lost it.
const CONNECTION_FAILED: i32 = 2;

/// PostgreSQL's clients on one machine.
#[derive(Clone)]
pub(crate) struct SqlClient {
    pub(crate) login: Login,
    /// A libpq connection string.
    pub(crate) connection: String,
    pub(crate) password: String,
}

impl SqlClient {
    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = self.login.command(program);
        command.args(arguments).arg(format!("{TIMEOUTS} {}", self.connection));
        command.env("PGPASSWORD", &self.password);
        command
    }

    pub(crate) fn query(&self, sql: &str) -> String {
        output_of(&mut self.command("psql", &["-qAtXc", sql]))
    }

    pub(crate) fn try_query(&self, sql: &str) -> Option<String> {
        let output = self.command("psql", &["-qAtXc", sql]).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Starts a session that runs `sql` and then stays connected.
    pub(crate) fn start_session(&self, sql: &str) -> Process {
        let mut command = self.command("psql", &["-qAtX"]);
        let mut psql = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        writeln!(psql.stdin.as_mut().unwrap(), "{sql}").unwrap();
        Process(psql)
    }

    pub(crate) fn wait_for_primary(&self) {
        let is_primary = || self.try_query("select pg_is_in_recovery()").as_deref() == Some("f");
        wait_long_until("the primary accepts connections", is_primary);
    }
}

/// What the recording sessions saw during one phase of a test.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) commits: usize,
    /// The longest time in which no session had a commit acknowledged.
    pub(crate) longest_pause: Duration,
    /// The errors with which established connections ended.
    pub(crate) disconnects: Vec<String>,
    /// The errors of commits whose connection stayed up.
    pub(crate) failures: Vec<String>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "longest pause {:.2} s, {} commits, {} failed, {} connections lost",
            self.longest_pause.as_secs_f64(),
            self.commits,
            self.failures.len(),
            self.disconnects.len()
        )
    }
}

#[derive(Default)]
struct Record {
    acknowledged: Vec<u64>,
    last_commit: Timestamp,
    /// The highest row that each session has committed.
    latest: Vec<u64>,
    phase: Outcome,
}

struct Shared {
    clock: Clock,
    next_row: AtomicU64,
    is_stopped: AtomicBool,
    record: Mutex<Record>,
}

/// A running load. Its clients reconnect after every failure.
pub(crate) struct Workload {
    client: SqlClient,
    shared: Arc<Shared>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl Workload {
    /// Starts one recording session for each of `clients`, and pgbench with the first.
    pub(crate) fn start(clients: &[SqlClient]) -> Self {
        let client = clients[0].clone();
        client.wait_for_primary();
        client.query("create table acknowledged (id bigint primary key)");
        output_of(&mut client.command("pgbench", &["--initialize", "--init-steps=dtGp"]));
        let shared = Arc::new(Shared {
            clock: Clock::start(),
            next_row: AtomicU64::new(1),
            is_stopped: AtomicBool::new(false),
            record: Mutex::new(Record { latest: vec![0; clients.len()], ..Record::default() }),
        });
        let repeat = |client: &SqlClient, session: Option<usize>| {
            let (client, shared) = (client.clone(), Arc::clone(&shared));
            thread::spawn(move || {
                while !shared.is_stopped.load(Ordering::Relaxed) {
                    match session {
                        Some(session) => insert_rows(&client, session, &shared),
                        None => run_pgbench(&client),
                    }
                    thread::sleep(INTERVAL);
                }
            })
        };
        let sessions = clients.iter().enumerate().map(|(index, it)| repeat(it, Some(index)));
        let threads = sessions.chain([repeat(&client, None)]).collect();
        let workload = Self { client, shared, threads };
        workload.end_phase("start");
        workload
    }

    /// Waits until every session has committed rows that it sent after this call.
    pub(crate) fn wait_for_commits(&self) {
        let row = self.shared.next_row.load(Ordering::Relaxed) + 50;
        wait_long_until("every session commits", || {
            self.shared.record.lock().unwrap().latest.iter().all(|latest| *latest >= row)
        });
    }

    /// Waits for commits, and then prints and returns what happened since the last call.
    pub(crate) fn end_phase(&self, name: &str) -> Outcome {
        self.wait_for_commits();
        let outcome = std::mem::take(&mut self.shared.record.lock().unwrap().phase);
        println!("{name}: {outcome}");
        outcome
    }

    /// Stops the load, and checks that the database has every acknowledged row and that pgbench's
    /// balances agree.
    pub(crate) fn verify(mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        wait_long_until("the load has stopped", || self.threads.iter().all(|it| it.is_finished()));
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        let stored = self.client.query("select id from acknowledged");
        let stored: BTreeSet<u64> = stored.lines().map(|id| id.parse().unwrap()).collect();
        let acknowledged = self.shared.record.lock().unwrap().acknowledged.clone();
        let lost: Vec<&u64> = acknowledged.iter().filter(|id| !stored.contains(id)).collect();
        assert!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        let sums = self.client.query(
            "select sum(delta), (select sum(abalance) from pgbench_accounts), \
             (select sum(tbalance) from pgbench_tellers), \
             (select sum(bbalance) from pgbench_branches), count(*) from pgbench_history",
        );
        let (balances, transactions) = sums.rsplit_once('|').unwrap();
        assert_ne!(transactions, "0", "pgbench has committed nothing");
        assert_eq!(BTreeSet::from_iter(balances.split('|')).len(), 1, "balances differ: {sums}");
        println!("kept {} acknowledged rows; pgbench committed {transactions}", acknowledged.len());
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Runs pgbench for a short time, because it does not reconnect. That includes connecting.
fn run_pgbench(client: &SqlClient) {
    let arguments = ["--no-vacuum", "--client=4", "--rate=100", "--time=20"];
    client.command("pgbench", &arguments).output().unwrap();
}

/// Commits rows on one connection, until that fails or the load is stopped.
fn insert_rows(client: &SqlClient, session: usize, shared: &Shared) {
    let mut command = client.command("psql", &["-qAtX", "-v", "ON_ERROR_STOP=1"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut psql = command.spawn().unwrap();
    let (mut input, output) = (psql.stdin.take().unwrap(), psql.stdout.take().unwrap());
    let (sender, answers) = mpsc::channel();
    thread::spawn(move || {
        BufReader::new(output).lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
    });
    let (mut was_connected, mut has_timed_out) = (false, false);
    while !shared.is_stopped.load(Ordering::Relaxed) {
        let row = shared.next_row.fetch_add(1, Ordering::Relaxed);
        // psql prints the number only if the commit has succeeded.
        let _ = writeln!(input, "insert into acknowledged values ({row});\n\\echo {row}");
        match answers.recv_timeout(COMMIT_TIMEOUT) {
            Ok(answer) => assert_eq!(answer, row.to_string()),
            Err(error) => {
                has_timed_out = error == mpsc::RecvTimeoutError::Timeout;
                break;
            }
        }
        was_connected = true;
        shared.acknowledge(session, row);
        thread::sleep(INTERVAL);
    }
    drop(input);
    let mut error = String::new();
    if has_timed_out {
        error = format!("session {session} had no response for {COMMIT_TIMEOUT:?}");
        psql.kill().unwrap();
    } else {
        psql.stderr.take().unwrap().read_to_string(&mut error).unwrap();
    }
    let code = psql.wait().unwrap().code();
    let phase = &mut shared.record.lock().unwrap().phase;
    match code {
        Some(CONNECTION_FAILED) if was_connected => phase.disconnects.push(error),
        Some(0 | CONNECTION_FAILED) => {}
        _ => phase.failures.push(error),
    }
}

impl Shared {
    fn acknowledge(&self, session: usize, row: u64) {
        let mut record = self.record.lock().unwrap();
        let now = self.clock.now();
        record.phase.longest_pause = record.phase.longest_pause.max(now.since(record.last_commit));
        record.phase.commits += 1;
        record.last_commit = now;
        record.latest[session] = row;
        record.acknowledged.push(row);
    }
}
