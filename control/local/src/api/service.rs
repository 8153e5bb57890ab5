//! The admin API of a local cluster.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quorate_admin::internal::OperationSummary;
use quorate_api::internal::{LogQuery, LogTail};
use quorate_api::operation::{Journal, Operations, Record};
use quorate_api::route::{Call, Route};
use quorate_api::server::{self, Service};
use quorate_api::{ApiError, ErrorCode};
use quorate_cluster::Result;
use quorate_cluster::cluster::request::Supervisor;
use quorate_cluster::locate::ClusterDir;
use quorate_runtime::tls::Transport;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::identity::CertifiedRole;
use serde_json::Value;

use super::executor::{Executor, to_json};
use super::failure::fail;
use super::logs::read_logs;
use super::request::OperationRequest;

/// The file in a cluster directory with the address of its supervisor's API.
pub const ADDRESS_FILE: &str = "api.txt";

/// Returns the error for an operation that is not recorded.
#[must_use]
pub fn unknown_operation(id: &str) -> ApiError {
    let hint =
        "if it was started, it is old or was interrupted by a restart. Check `quorate status`";
    ErrorCode::NotFound
        .error(format!("there is no recent operation with the ID {id}. Hint: {hint}"))
}

/// Returns the operations that `service` knows, for the console.
pub fn recent_operations(service: &dyn Service) -> Vec<OperationSummary> {
    let all = service.call(Route::Operations, &Call::default()).unwrap_or_default();
    serde_json::from_value(all).unwrap_or_default()
}

/// The API server of a supervisor. Commands find it until this value is dropped.
#[derive(Debug)]
pub(crate) struct LocalApi {
    address_file: PathBuf,
}

impl LocalApi {
    /// Serves the API on a free loopback port, unless the cluster runs without TLS.
    pub(crate) fn start(
        directory: &Path,
        file: &ClusterFile,
        service: Arc<dyn Service>,
    ) -> Result<Self> {
        let api = Self { address_file: directory.join(ADDRESS_FILE) };
        if let Transport::Tls(credentials) = file.transport.of(CertifiedRole::Writer) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            let address = server::serve(listener, credentials, service)?;
            fs::write(&api.address_file, address.to_string())?;
        }
        Ok(api)
    }
}

impl Drop for LocalApi {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.address_file);
    }
}

/// The routes of a local cluster. Operations are remembered until the supervisor exits.
#[derive(Debug)]
pub(crate) struct LocalService {
    pub(super) executor: Arc<Executor>,
    operations: Operations,
    journal: Arc<Mutex<Vec<Record>>>,
}

impl LocalService {
    pub(crate) fn new(dir: ClusterDir, supervisor: Arc<dyn Supervisor>) -> Self {
        let executor = Arc::new(Executor::new(dir, supervisor));
        Self { executor, operations: Operations::new("", 0), journal: Arc::default() }
    }
}

impl Service for LocalService {
    fn logs(&self, query: &LogQuery) -> Result<Vec<LogTail>, ApiError> {
        read_logs(&self.executor.dir.directory, query)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the executor has the other routes")]
    fn call(&self, route: Route, call: &Call) -> Result<Value, ApiError> {
        let (operations, id) = (&self.operations, &call.id);
        let operation = match route {
            Route::StartOperation => {
                let (request, executor) = (OperationRequest::of(call)?, Arc::clone(&self.executor));
                let (journal, body) = (Arc::clone(&self.journal), to_json(&request)?);
                let work = move |task: &_| {
                    executor.execute(request, task).map_err(|error| fail(task, &*error))
                };
                Some(operations.start(journal, id, &body, work)?)
            }
            Route::Operation => operations.watch(id, call.after),
            Route::CancelOperation => operations.cancel(id),
            Route::Operations => {
                let records = self.journal.records().into_iter();
                let report = |record| operations.report(operations.of_record(record), &[]);
                return Ok(to_json(Vec::from_iter(records.map(report)))?);
            }
            _ => return Ok(self.executor.query(route)?),
        };
        Ok(to_json(operations.report(operation.ok_or_else(|| unknown_operation(id))?, &[]))?)
    }
}
