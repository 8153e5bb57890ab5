//! How a command reaches a cluster's admin API, and follows an operation.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use std::{fs, thread};

use backon::{BlockingRetryable, ConstantBuilder};
use parking_lot::Mutex;
use quorate_api::client::Client;
use quorate_api::operation::{Operation, OperationReport, State, Step};
use quorate_api::route::{Call, Route};
use quorate_api::{ApiError, ErrorCode};
use quorate_plane::attendance::PERMIT_TERM;
use quorate_runtime::clock::{Clock, Timestamp, since_boot};
use quorate_runtime::env::real::random;
use quorate_runtime::hosts;
use quorate_runtime::tls::Transport;
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{POLL_INTERVAL, poll_until};
use quorate_spec::{Result, bail, database};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::failure::code_named;
use super::request::OperationRequest;

/// The file in a cluster directory with the address of its supervisor's API. It exists while the
/// supervisor takes operations.
pub const ADDRESS_FILE: &str = "api.txt";

/// How long a supervisor may take to start its cluster.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a supervisor may take to respond to a request that needs no work.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a query may take. It is longer than the timeouts of the server's own requests.
const QUERY_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a request concerning an operation may take, including a vote on the metadata.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(15);

/// For how long such a request is repeated while the cluster is unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause before it is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The name of a command as a client. No command follows the operation of another.
const CLIENT: &str = "command";

const UNKNOWN_OUTCOME: &str = ". The operation may have started, and `quorate status` shows it";

/// A command's access to a cluster.
#[derive(Debug)]
pub struct Session {
    servers: Servers,
    /// The operation that it has interrupted, and so attends no more.
    abandoned: Mutex<Option<String>>,
}

#[derive(Debug)]
enum Servers {
    /// A cluster directory on this machine, and its supervisor once that has responded.
    Directory(ClusterDir, OnceLock<Client>),
    /// The machines of a cluster, and the index of the one in use.
    Machines(Vec<Arc<Client>>, AtomicUsize),
}

impl Session {
    fn new(servers: Servers) -> Self {
        Self { servers, abandoned: Mutex::default() }
    }

    /// Returns a session with the cluster in `dir`, which need not be running.
    #[must_use]
    pub fn local(dir: &ClusterDir) -> Self {
        let client = supervisor_of(dir).map_or_else(OnceLock::new, OnceLock::from);
        Self::new(Servers::Directory(dir.clone(), client))
    }

    pub(crate) fn with_supervisor(dir: &ClusterDir) -> Option<Self> {
        Some(Self::new(Servers::Directory(dir.clone(), supervisor_of(dir)?.into())))
    }

    /// Returns a session with the first of a cluster's machines that responds.
    pub fn machines(clients: Vec<Client>) -> Result<Self> {
        let clients: Vec<_> = clients.into_iter().map(Arc::new).collect();
        let first = first_to_respond(&clients)?;
        Ok(Self::new(Servers::Machines(clients, first.into())))
    }

    /// Returns the index of the machine in use.
    #[must_use]
    pub fn machine(&self) -> usize {
        match &self.servers {
            Servers::Machines(_, current) => current.load(Ordering::Relaxed),
            Servers::Directory(..) => 0,
        }
    }

    /// Reads the cluster's state.
    pub fn query<T: DeserializeOwned>(&self, route: Route) -> Result<T> {
        // The status must work while the supervisor does not.
        if let Servers::Directory(dir, client) = &self.servers
            && client.get().is_none()
        {
            let is_empty = route == Route::Operations;
            let response =
                if is_empty { Value::Array(Vec::new()) } else { super::query(dir, route)? };
            return Ok(serde_json::from_value(response)?);
        }
        let send = || self.send(route, &Call::default(), QUERY_TIMEOUT);
        // After a failure, the next request goes to a machine that responds.
        let response = send().or_else(|it| if may_retry(&it) { send() } else { Err(it) });
        Ok(serde_json::from_value(response?)?)
    }

    /// Returns an ID for a new operation.
    pub fn new_id() -> Result<String> {
        Ok(format!("{:016x}{:016x}", random()?, random()?))
    }

    /// Starts an operation.
    pub fn start(&self, id: &str, request: &OperationRequest) -> Result<()> {
        if let Servers::Directory(dir, client) = &self.servers
            && client.get().is_none()
        {
            let found = await_supervisor(dir, request)?;
            client.get_or_init(|| found);
        }
        self.persist(Route::StartOperation, &Call { id: id.into(), ..Call::with(request) })
            .map(drop)
    }

    /// Blocks until the operation `id` has finished. If this process dies meanwhile, the operation
    /// is cancelled.
    pub fn attach(&self, id: &str) {
        let client = match &self.servers {
            Servers::Directory(_, client) => client.get(),
            Servers::Machines(clients, _) => clients.get(self.machine()).map(|it| &**it),
        };
        let call = Call { id: id.into(), ..Call::default() };
        // After a failure, the operation merely outlives this process.
        let _ = client.map(|it| it.call::<Value>(Route::AttachOperation, &call, Duration::MAX));
    }

    /// Passes the progress of the operation `id` to `observe`, and returns its result. A
    /// destructive operation acts only during this call.
    pub fn follow<T: DeserializeOwned>(&self, id: &str, observe: &dyn Fn(&Step)) -> Result<T> {
        let mut call = Call { id: id.into(), after: Some(0), ..Call::default() };
        loop {
            let OperationReport {
                operation: Operation { state, steps, .. },
                details,
                awaits_client,
            } = self.persist(Route::Operation, &call)?;
            steps.iter().for_each(observe);
            call.after = steps.last().map(|step| step.number).or(call.after);
            match state {
                // A record without a supervisor is returned at once.
                State::Running if steps.is_empty() && !awaits_client => {
                    thread::sleep(POLL_INTERVAL)
                }
                State::Running => {}
                State::Succeeded { result } => return Ok(serde_json::from_value(result)?),
                State::Failed { error } => {
                    return Err(Fault::new(code_named(details.code.into()), &error));
                }
            }
        }
    }

    /// Cancels the operation `id` for a command that is about to exit, and describes its outcome.
    /// `advice` applies to an operation that has stopped early.
    pub fn interrupt(&self, id: &str, request: &OperationRequest, advice: &str) -> String {
        *self.abandoned.lock() = Some(id.into());
        if matches!(&self.servers, Servers::Directory(_, client) if client.get().is_none()) {
            return "The operation has not started".into();
        }
        // No destructive action begins after the command has ended.
        let timeout = if request.is_attended() { PERMIT_TERM } else { Duration::ZERO };
        let mut state = State::Running;
        poll_until(timeout, || {
            state = self.request_cancellation(id);
            state != State::Running
        });
        let outcome = match state {
            State::Succeeded { .. } => "The operation had already succeeded".into(),
            // It may have failed after taking effect.
            State::Failed { error } => format!("The operation has ended: {error}\n{advice}"),
            State::Running => {
                "The operation stops if it still can, and otherwise continues in the cluster".into()
            }
        };
        outcome.trim_end().into()
    }

    /// Returns the state of the operation afterwards. Without a response, it may still be running.
    fn request_cancellation(&self, id: &str) -> State {
        let call = Call { id: id.into(), ..Call::default() };
        let response = self.send(Route::CancelOperation, &call, PROBE_TIMEOUT).ok();
        let operation = response.and_then(|it| serde_json::from_value::<Operation>(it).ok());
        operation.map_or(State::Running, |it| it.state)
    }

    /// Repeats a request while the cluster is unavailable.
    fn persist(&self, route: Route, call: &Call) -> Result<OperationReport> {
        let clock = Clock::start();
        let response = (|| self.send(route, call, OPERATION_TIMEOUT))
            .retry(ConstantBuilder::new().with_delay(RETRY_DELAY).without_max_times())
            .when(|error| may_retry(error) && clock.now() < Timestamp::new(RETRY_TIMEOUT))
            .call();
        let response = response.map_err(|mut error| {
            error.error.extend(may_retry(&error).then_some(UNKNOWN_OUTCOME));
            error
        });
        Ok(serde_json::from_value(response?)?)
    }

    fn send(&self, route: Route, call: &Call, limit: Duration) -> Result<Value, ApiError> {
        // Another client that watches the operation must not stand in for this one.
        let is_attending = self.abandoned.lock().as_ref() != Some(&call.id);
        if !is_attending && route == Route::StartOperation {
            return Err(ErrorCode::Failed.error("the command was interrupted"));
        }
        let client = is_attending.then(|| CLIENT.into());
        let call = &Call { client, sent_after: Some(since_boot()), ..call.clone() };
        match &self.servers {
            Servers::Directory(dir, client) => {
                let client = client
                    .get()
                    .ok_or_else(|| ErrorCode::Failed.error("no operation has started"))?;
                client.call(route, call, limit).map_err(|error| {
                    let up = dir.command("up");
                    let hint =
                        format!("`{up}` starts it, and finishes the operation or rolls it back");
                    let stopped = format!("the cluster was stopped. Hint: {hint}");
                    if dir.is_stopped() { ErrorCode::Failed.error(stopped) } else { error }
                })
            }
            Servers::Machines(clients, current) => {
                let client = clients.get(self.machine());
                let client =
                    client.ok_or_else(|| ErrorCode::Invalid.error("no machine is listed"))?;
                let response = client.call(route, call, limit);
                if response.as_ref().is_err_and(may_retry) {
                    current.store(first_to_respond(clients)?, Ordering::Relaxed);
                }
                response
            }
        }
    }
}

/// Returns a client of the supervisor of `dir`, if that responds.
fn supervisor_of(dir: &ClusterDir) -> Option<Client> {
    let address = fs::read_to_string(dir.directory.join(ADDRESS_FILE)).ok()?;
    let client = match dir.running().ok()?.transport {
        Transport::Tls(credentials) => Client::new(hosts::parse(&address).ok()?, credentials),
        Transport::Plain => Client::local(address.strip_prefix('@')?),
    };
    probe(&client).ok().map(|()| client)
}

/// Waits for a supervisor that is starting, so that it can run `request`.
fn await_supervisor(dir: &ClusterDir, request: &OperationRequest) -> Result<Client> {
    poll_until(START_TIMEOUT, || dir.is_stopped() || dir.directory.join(ADDRESS_FILE).exists());
    if request.needs_database() {
        database::running(dir)?;
    }
    dir.running()?.access().transport.check()?;
    let Some(client) = supervisor_of(dir) else {
        bail!(Unavailable, "the supervisor of the cluster in {} does not respond. Nothing has \
            changed", dir.directory.display(); "check whether it is suspended or still starting");
    };
    Ok(client)
}

fn may_retry(error: &ApiError) -> bool {
    error.code == ErrorCode::Unavailable
}

fn probe(client: &Client) -> Result<(), ApiError> {
    client.call::<Value>(Route::Version, &Call::default(), PROBE_TIMEOUT).map(drop)
}

/// Returns the first machine to respond. One that is cut off from the primary is the last resort.
fn first_to_respond(clients: &[Arc<Client>]) -> Result<usize, ApiError> {
    let (sender, responses) = mpsc::channel();
    for (index, client) in clients.iter().cloned().enumerate() {
        let sender = sender.clone();
        thread::spawn(move || {
            let version = client.call::<Value>(Route::Version, &Call::default(), PROBE_TIMEOUT);
            sender.send(version.map(|version| (index, version)))
        });
    }
    drop(sender);
    let mut errors = Vec::new();
    let mut cut_off = None;
    for response in responses {
        match response {
            Ok((index, version)) if version.get("is_cut_off") == Some(&Value::Bool(true)) => {
                cut_off = cut_off.or(Some(index));
            }
            Ok((index, _)) => return Ok(index),
            Err(error) => errors.push(error),
        }
    }
    if let Some(index) = cut_off {
        return Ok(index);
    }
    if let Some(denied) = errors.iter().find(|error| error.code == ErrorCode::Denied) {
        return Err(denied.clone());
    }
    let mut causes: Vec<String> = errors.iter().map(|error| format!("\n  {error}")).collect();
    causes.sort();
    Err(ErrorCode::Unavailable.error(format!(
        "no machine of the cluster responds:{}\nHint: check that `quorate serve` runs there, and \
         that its API port is reachable",
        causes.concat()
    )))
}
