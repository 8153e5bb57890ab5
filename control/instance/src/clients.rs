//! Sets up how clients reach a server: its certificate, and its direct port with its lease.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use quorate_postgres::fresh_reads::FreshReads;
use quorate_postgres::handoff::ClientAccess;
use quorate_postgres::watchdog::Watchdog;
use quorate_postgres::{Reporter, direct};
use quorate_spec::database_settings::RuleChanges;
use quorate_spec::instance::InstanceSpec;
use quorate_spec::{Result, clients};
use quorate_wire::config::VolumeId;

use crate::priority;

/// A server that is about to start.
pub(crate) struct ServerSite<'a> {
    pub(crate) spec: &'a InstanceSpec,
    /// The directory with `database.toml`, for its address rules.
    pub(crate) settings: &'a Path,
    /// The directory with the CA, or with a certificate for PostgreSQL.
    pub(crate) certificates: &'a Path,
    pub(crate) volume: VolumeId,
    /// The offset of its direct port from the first one, if it can have such a port.
    pub(crate) offset: Option<u64>,
    /// The address rules of its process, if that accepts remote clients itself.
    pub(crate) own_listener: Option<&'a RuleChanges>,
    pub(crate) reporter: &'a Reporter,
    pub(crate) watchdog: Option<&'a Watchdog>,
}

impl ServerSite<'_> {
    /// If the direct path is on, this starts a lease that `confirm` renews. A problem with that
    /// path is published, and leaves the server to the endpoint's clients.
    pub(crate) fn set_up(
        &self,
        reads: FreshReads,
        confirm: impl Fn() -> bool + Send + 'static,
    ) -> Result<ClientAccess> {
        let certificate = clients::certificate(self.spec, self.certificates, self.volume, false)?;
        let direct = self.direct_address(confirm);
        direct::report(self.reporter, direct.as_ref().err().map(ToString::to_string).as_deref());
        Ok(ClientAccess {
            certificate: Arc::new(certificate),
            direct: direct.ok().flatten(),
            remote: clients::remote_limits(self.spec, self.settings, self.own_listener),
            reads,
        })
    }

    fn direct_address(
        &self,
        confirm: impl Fn() -> bool + Send + 'static,
    ) -> Result<Option<SocketAddr>> {
        let first = self.spec.checked_settings()?.direct;
        let Some((first, offset)) = first.zip(self.offset) else { return Ok(None) };
        let address = quorate_spec::direct::address(first, offset)?;
        let watchdog = self.watchdog.ok_or("the server has no watchdog to enforce its lease")?;
        priority::raised(|| watchdog.require_lease(confirm))?;
        Ok(Some(address))
    }
}
