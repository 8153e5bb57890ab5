//! The routes of a machine. Every machine serves all of them, and forwards operations to the
//! machine that runs them.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_api::operation::{Journal, OperationReport, Record};
use quorate_api::route::{Call, HISTORY, Route};
use quorate_api::server::Service;
use quorate_api::tunnel::Destination;
use quorate_api::{ApiError, ErrorCode};
use quorate_operations::api::{OperationRequest, query, to_json};
use quorate_operations::read_logs;
use quorate_plane::SOUND;
use quorate_plane::machine::{HUNG_DISK, OUTNUMBERED};
use quorate_plane::operation::RECORD_TIMEOUT;
use quorate_spec::Result;
use quorate_spec::direct::{address, replica_offsets};
use quorate_status::cluster_status::ClusterStatus;
use quorate_status::direct_status::connection_strings;
use quorate_status::postgres_status::{PostgresStatus, ReplicaList, WaitReport};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::config::Machine;
use crate::context::Context;
use crate::halt::Halt;
use crate::inspection::Inspection;
use crate::metadata::Metadata;
use crate::operations::Operator;
use crate::peers::{Peer, StateRequest};
use crate::remote::{HALT, WithMachines};
use crate::tunnels::{TunnelRequest, servers_of};
use crate::{history, restore_points};

/// How long another machine may take to respond to a forwarded request. It starts none after that.
const FORWARD_TIMEOUT: Duration = RECORD_TIMEOUT;

fn unknown_operation(id: &str) -> ApiError {
    ErrorCode::NotFound.error(format!(
        "there is no recent operation with the ID {id}. Hint: if it was started, it is not among \
         the last 64. Check `quorate status`"
    ))
}

fn no_other_machines() -> ApiError {
    ErrorCode::NotFound.error("a local cluster has no other machines")
}

impl Service for Operator {
    fn call(&self, route: Route, call: &Call) -> Result<Value, ApiError> {
        // Its state may be stale, so machines and commands must turn to the others.
        if self.context.published.report().has_withdrawn && route != Route::Logs {
            return Err(ErrorCode::Unavailable.error(HUNG_DISK));
        }
        self.check_database(call)?;
        Ok(self.respond(route, call)?)
    }

    fn tunnel(&self, call: &Call) -> Result<Destination, ApiError> {
        let context = &*self.context;
        if context.is_alone() {
            return Err(no_other_machines());
        }
        self.check_database(call)?;
        if call.id == HISTORY {
            return history::destination(context);
        }
        let request: TunnelRequest = call.parse()?;
        let instances = context.published.get().instances;
        let mut servers = instances.iter().flat_map(|(name, report)| servers_of(name, report));
        if !servers.any(|(directory, _)| directory == request.server) {
            return Err(ErrorCode::NotFound.error("no such server runs here"));
        }
        let origin = context.peer(&request.origin).map(|peer| peer.tunnels.watch());
        Ok(Destination {
            socket: request.socket(&context.runtime),
            greeting: request.greeting(),
            origin,
        })
    }
}

impl Operator {
    fn check_database(&self, call: &Call) -> Result<(), ApiError> {
        let known = &self.context.board.reports().database;
        if call.database == *known {
            return Ok(());
        }
        let problem =
            format!("the cluster has no database `{}`. Hint: use `{known}`", call.database);
        Err(ErrorCode::NotFound.error(problem))
    }

    fn respond(&self, route: Route, call: &Call) -> Result<Value> {
        let context = &*self.context;
        match route {
            _ if context.is_alone() && route.is_between_machines() => {
                Err(no_other_machines().into())
            }
            Route::Version if context.is_alone() => query(&context.dir, route),
            Route::Version => Ok(json!({
                "version": env!("CARGO_PKG_VERSION"),
                "machine": context.own.name,
                "is_cut_off": context.published.report().main().cut_off.is_some(),
                "is_stopped": context.halt().is_some(),
                HALT: context.halt(),
                HISTORY: history::roster(context).map(|roster| roster.keeper),
            })),
            Route::Description | Route::Regions | Route::Queries => query(&context.dir, route),
            Route::Status | Route::Members | Route::Postgres | Route::Replicas => self.query(route),
            Route::Import => match context.peer(context.coordinator()) {
                Some(peer) if !call.is_forwarded => Ok(forward(peer, route, call)?),
                Some(_) | None => query(&context.dir, route),
            },
            Route::Operations => to_json(self.reports()),
            Route::Logs => to_json(read_logs(&context.dir.directory, &call.parse()?)?),
            Route::CloneLease => to_json(context.backtracks.record_lease(call.parse()?)?),
            Route::StartOperation if context.view().is_outnumbered(SOUND) => {
                Err(ErrorCode::Unavailable.error(OUTNUMBERED).into())
            }
            Route::StartOperation => {
                let request = OperationRequest::of(call)?;
                let is_here = call.is_forwarded || self.is_recovery(&request);
                context.metadata()?;
                match context.peer(context.coordinator()).filter(|_| !is_here) {
                    Some(peer) => Ok(forward(peer, route, call)?),
                    None => {
                        self.start(call, request)?;
                        to_json(context.operations.report(&call.id, &context.records()))
                    }
                }
            }
            Route::Operation | Route::CancelOperation | Route::AttachOperation => {
                to_json(self.follow(route, call)?)
            }
            Route::PeerState => {
                let request: StateRequest = call.parse()?;
                let mut response = context.published.respond(&request);
                let newer = context.store.chosen().filter(|it| Some(it.version) > request.known);
                response.metadata = newer.as_deref().cloned();
                to_json(response)
            }
            Route::PeerVote if !context.is_admitted() => {
                Err(ErrorCode::Unavailable.error("the machine is starting").into())
            }
            Route::PeerVote => to_json(context.disks.vote(&call.parse()?)),
            Route::PeerDisk => {
                let name: String = call.parse()?;
                let number = name.strip_prefix(&format!("{}.", context.own.name));
                if number.is_none_or(|number| number.parse::<u32>().is_err()) {
                    return Err(ErrorCode::Invalid.error("not the name of a node here").into());
                }
                to_json(context.disks.create(&name).inspect(|_| context.wake())?)
            }
            Route::PeerRestorePoints => {
                to_json(restore_points::read(&restore_points::path(context), &call.parse()?)?)
            }
            Route::PeerPrograms => call.parse::<Inspection>()?.answer(context),
            Route::PeerTunnel => Err("the server handles this route".into()),
        }
    }

    /// Reads or cancels an operation on whichever machine runs it.
    fn follow(&self, route: Route, call: &Call) -> Result<OperationReport, ApiError> {
        let (context, id) = (&*self.context, &call.id);
        if route == Route::CancelOperation {
            context.operations.cancel(id);
        }
        if let Some(own) = context.operations.follow(call, &[]) {
            return Ok(own);
        }
        let find = |records: &[Record]| context.operations.report(id, records);
        let recorded = match find(&context.records()) {
            Some(recorded) => recorded,
            // This machine may not have learned of it yet.
            None => {
                find(&context.update(&|_| ())?.operations).ok_or_else(|| unknown_operation(id))?
            }
        };
        let peer = context.peer(&recorded.operation.machine).filter(|_| !call.is_forwarded);
        // While its machine is lost, the operation waits for the next controller.
        let response =
            peer.filter(|peer| peer.state().is_some()).map(|it| forward(it, route, call));
        Ok(response.and_then(Result::ok).unwrap_or(recorded))
    }

    /// Answers a query, with what concerns several machines.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other queries need no change")]
    fn query(&self, route: Route) -> Result<Value> {
        let context = &*self.context;
        if context.is_alone() {
            return query(&context.dir, route);
        }
        // The nodes and the writer that it would describe are not its own.
        if context.view().is_outnumbered(SOUND) {
            return Err(ErrorCode::Unavailable.error(OUTNUMBERED).into());
        }
        let (metadata, response) = (context.metadata()?, query(&context.dir, route)?);
        let machines = context.summaries();
        let halt = metadata.halt(&context.config);
        match route {
            Route::Status => {
                let mut status: ClusterStatus = serde_json::from_value(response)?;
                status.postgres.iter_mut().for_each(|it| publish(context, &mut it.address));
                if let Some(halt) = halt.filter(|_| !status.writer.up) {
                    explain_halt(&mut status, halt);
                }
                to_json(WithMachines { status, machines })
            }
            Route::Replicas => {
                let mut list: ReplicaList = serde_json::from_value(response)?;
                place(context, &mut list, &metadata);
                for (server, halt) in list.servers.iter_mut().zip(halt.iter().cycle()) {
                    let (reason, message) = ("primary".into(), halt.to_string());
                    server.waiting = Some(WaitReport { reason, pids: Vec::new(), message });
                }
                to_json(list)
            }
            Route::Postgres => {
                let mut status: PostgresStatus = serde_json::from_value(response)?;
                publish(context, &mut status.address);
                status.readers.iter_mut().for_each(|list| place(context, list, &metadata));
                if let Some(direct) = &mut status.direct {
                    [direct.read_write, direct.read_only] = direct_strings(context, &metadata);
                }
                if let Some(halt) = halt {
                    (status.is_stopped, status.outage) = (true, Some(halt.to_string()));
                    status.readers = None;
                    status.overview.set_down(halt.reason(), halt.advice());
                }
                to_json(WithMachines { status, machines })
            }
            _ => Ok(response),
        }
    }
}

fn forward<T: DeserializeOwned>(peer: &Peer, route: Route, call: &Call) -> Result<T, ApiError> {
    peer.operator.call(route, &Call { is_forwarded: true, ..call.clone() }, FORWARD_TIMEOUT)
}

/// Replaces the errors with which stopped servers refuse connections.
fn explain_halt(status: &mut ClusterStatus, halt: Halt) {
    status.verdict.message = halt.to_string();
    status.writer.problem = Some(halt.to_string());
    status.overview.iter_mut().for_each(|overview| overview.set_down(halt.reason(), halt.advice()));
    status.others.clear();
    status.postgres.iter_mut().for_each(|database| database.replicas.clear());
}

/// Replaces the address by which this machine reaches its endpoint with the one that clients use.
fn publish(context: &Context, endpoint: &mut SocketAddr) {
    *endpoint = context.own.host.address(endpoint.port());
}

fn place(context: &Context, list: &mut ReplicaList, metadata: &Metadata) {
    publish(context, &mut list.address);
    for server in &mut list.servers {
        let replica = metadata.replicas.iter().find(|replica| replica.name == server.name);
        // A standby has the name of its machine.
        let standby = context.config.machine(&server.name).ok().map(|machine| &machine.name);
        server.machine = replica.map(|replica| &replica.machine).or(standby).cloned();
        if let Some(machine) = server.machine.as_ref().filter(|name| !context.is_reachable(name)) {
            let message =
                format!("`{machine}` is unreachable. Hint: start it, or remove the replica");
            server.waiting =
                Some(WaitReport { reason: "machine".into(), pids: Vec::new(), message });
        }
    }
}

/// Returns the connection strings of the direct path: one for the primary, and one for reads.
fn direct_strings(context: &Context, metadata: &Metadata) -> [String; 2] {
    let config = &context.config;
    let server = |(machine, offset): (&Machine, u64)| {
        Some((machine.host.to_string(), address(config.database.direct?, offset).ok()?.port()))
    };
    let writers = config.machines.iter().filter(|it| it.is_writer).map(|machine| (machine, 0));
    let replicas = metadata.replicas.iter().filter_map(|replica| {
        let machine = config.machine(&replica.machine).ok()?;
        Some(replica_offsets(&replica.name)?.map(|offset| (machine, offset)))
    });
    connection_strings(writers.filter_map(server), replicas.flatten().filter_map(server))
}
