//! The routes. The server, the client and the OpenAPI description all derive from this table.

use hyper::Method;
use quorate_plane::machine::DatabaseId;
use quorate_runtime::clock::Timestamp;
use quorate_wire::identity::CertifiedRole;

/// The largest request body of an operator.
const OPERATOR_BYTES_MAX: usize = 64 << 10;

/// The largest request body of another machine, which may hold the whole cluster metadata.
const PEER_BYTES_MAX: usize = 4 << 20;

/// Defines [`Route`]. The doc comment of a route is its summary in the OpenAPI description.
macro_rules! routes {
    ($(#[doc = $summary:literal] $name:ident: $role:ident $method:ident $path:literal,)*) => {
        /// A method and a path of the API.
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub enum Route {
            $(#[doc = $summary] $name,)*
        }

        impl Route {
            /// All routes.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the HTTP method.
            #[must_use]
            pub const fn method(self) -> Method {
                match self { $(Self::$name => Method::$method,)* }
            }

            /// Returns the path, in which `{id}` stands for a parameter.
            #[must_use]
            pub const fn path(self) -> &'static str {
                match self { $(Self::$name => $path,)* }
            }

            /// Returns the only role that may use this route.
            #[must_use]
            pub const fn role(self) -> CertifiedRole {
                match self { $(Self::$name => CertifiedRole::$role,)* }
            }

            pub(crate) const fn summary(self) -> &'static str {
                match self { $(Self::$name => $summary.trim_ascii(),)* }
            }
        }
    };
}

routes! {
    /// The version of Quorate that serves this request.
    Version: Operator GET "/v1/version",
    /// The OpenAPI description of this API.
    Description: Operator GET "/v1/openapi.json",
    /// The storage nodes, the writers and PostgreSQL, as in `quorate status --json`.
    Status: Operator GET "/v1/status",
    /// The members of each protection group, as in `quorate members --json`.
    Members: Operator GET "/v1/members",
    /// The database, as in `quorate pg status --json`.
    Postgres: Operator GET "/v1/postgres",
    /// The read replicas, as in `quorate pg reader list --json`.
    Replicas: Operator GET "/v1/replicas",
    /// The running and the costliest statements, as in `quorate pg queries --json`.
    Queries: Operator GET "/v1/queries",
    /// The import, as in `quorate pg import status --json`.
    Import: Operator GET "/v1/import",
    /// The regions of the global database, as in `quorate region status --json`.
    Regions: Operator GET "/v1/regions",
    /// The running and recent operations.
    Operations: Operator GET "/v1/operations",
    /// Start an operation. Repeating the request with the same ID starts nothing new.
    StartOperation: Operator PUT "/v1/operations/{id}",
    /// The progress and the result of an operation. A destructive one needs these requests.
    Operation: Operator GET "/v1/operations/{id}",
    /// Stop a repair, or a switchover or destructive operation that has not taken effect yet.
    CancelOperation: Operator DELETE "/v1/operations/{id}",
    /// Wait for an operation to finish, and cancel it if this connection closes first.
    AttachOperation: Operator POST "/v1/operations/{id}/attach",
    /// The last lines of the logs on the responding machine.
    Logs: Operator POST "/v1/logs",
    /// From a clone on another machine: renew or end its lease on the versions that it copies.
    CloneLease: Operator POST "/v1/clone-lease",
    /// Between machines: wait for a change of a machine's state.
    PeerState: Writer POST "/v1/peer/state",
    /// Between machines: vote on the cluster metadata.
    PeerVote: Writer POST "/v1/peer/vote",
    /// Between machines: create the directory of a replacement node.
    PeerDisk: Writer POST "/v1/peer/disk",
    /// Between machines: read a machine's restore points.
    PeerRestorePoints: Writer POST "/v1/peer/restore-points",
    /// Between machines: check that the machine has what the database needs.
    PeerPrograms: Writer POST "/v1/peer/programs",
    /// Between machines: upgrade the connection to a stream to a PostgreSQL server.
    PeerTunnel: Writer POST "/v1/peer/tunnel",
}

impl Route {
    /// Returns the largest request body that the route accepts.
    #[must_use]
    pub fn body_bytes_max(self) -> usize {
        if self.is_between_machines() { PEER_BYTES_MAX } else { OPERATOR_BYTES_MAX }
    }

    /// Returns whether only other machines use the route.
    pub fn is_between_machines(self) -> bool {
        self.role() == CertifiedRole::Writer
    }
}

/// The parameters of a request.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// The `{id}` of the path, if it has one.
    pub id: String,
    /// The query parameter `database`.
    pub database: DatabaseId,
    /// The query parameter `after`: wait briefly for progress beyond this step.
    pub after: Option<u64>,
    /// Whether another machine has forwarded the request, which is then not forwarded again.
    pub is_forwarded: bool,
    /// The header `Quorate-Client`. Only requests with the same one attend the operation that
    /// this one starts.
    pub client: Option<String>,
    /// A time of [`quorate_runtime::clock::since_boot`] before which the client cannot have sent
    /// the request. Without one, the request attends no operation.
    pub sent_after: Option<Timestamp>,
    /// The body.
    pub body: Vec<u8>,
}

impl Call {
    /// Returns a call with `body` as JSON.
    #[must_use]
    pub fn with(body: &impl serde::Serialize) -> Self {
        // The API's types have only string keys, so they always serialize.
        Self { body: serde_json::to_vec(body).unwrap_or_default(), ..Self::default() }
    }

    /// Parses the body.
    pub fn parse<T: serde::de::DeserializeOwned>(&self) -> Result<T, crate::ApiError> {
        serde_json::from_slice(&self.body).map_err(|error| {
            let hint = "/v1/openapi.json describes the requests";
            crate::ErrorCode::Invalid.error(format!("invalid request: {error}. Hint: {hint}"))
        })
    }
}

/// The route that upgrades a `POST` to a stream to the backtrack history.
pub(crate) const HISTORY_PATH: &str = "/v1/history";

/// The `id` of the call that stands for that route in a tunnel.
pub const HISTORY: &str = "history";
