//! Sets up the direct path of a server: its address, its certificate and its lease.

use std::fs::{self, DirBuilder, File};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::Path;

use quorate_cluster::database_settings::DatabaseSettings;
use quorate_cluster::{Result, fault};
use quorate_postgres::direct::{self, DirectListener};
use quorate_postgres::watchdog::Watchdog;
use quorate_proxy::certificate::{self, CERTIFICATE_FILE, ServerCertificate};
use quorate_runtime::tls::{self, VALID_FOR};
use quorate_wire::config::VolumeId;

use crate::priority;

/// A server that may have to accept direct connections.
pub(crate) struct DirectServer<'a> {
    /// The directory with `database.toml`.
    pub(crate) settings: &'a Path,
    /// The directory with the CA, or with a certificate for PostgreSQL.
    pub(crate) certificates: &'a Path,
    pub(crate) volume: VolumeId,
    /// The offset of its port from the first port.
    pub(crate) offset: u64,
    pub(crate) sockets: &'a Path,
    pub(crate) watchdog: Option<&'a Watchdog>,
}

impl DirectServer<'_> {
    /// Returns the server's listener if the direct path is on, and starts a lease that `confirm`
    /// renews. A problem is published, and leaves the server to the endpoint's clients.
    pub(crate) fn set_up(
        &self,
        confirm: impl Fn() -> bool + Send + 'static,
    ) -> Option<DirectListener> {
        let listener = self.listener(confirm);
        let problem = listener.as_ref().err().map(ToString::to_string);
        direct::report(self.sockets, problem.as_deref());
        listener.ok().flatten()
    }

    fn listener(
        &self,
        confirm: impl Fn() -> bool + Send + 'static,
    ) -> Result<Option<DirectListener>> {
        let Some(first) = DatabaseSettings::active(self.settings)?.direct else { return Ok(None) };
        let address = quorate_cluster::direct::address(first, self.offset)?;
        let certificate = self.certificate(address)?;
        let watchdog = self.watchdog.ok_or("the server has no watchdog to enforce its lease")?;
        priority::raised(|| watchdog.require_lease(confirm))?;
        Ok(Some(DirectListener::new(address, certificate)))
    }

    /// Returns the certificate and key that the operator provided, or else issues them.
    fn certificate(&self, address: SocketAddr) -> Result<String> {
        let folder = self.certificates;
        if folder.join(CERTIFICATE_FILE).exists() {
            // PostgreSQL would not start with an invalid one.
            ServerCertificate::load(folder.to_path_buf())?;
            return Ok(quorate_runtime::user_file::read(&folder.join(CERTIFICATE_FILE))?);
        }
        self.issue(address).map_err(|error| {
            fault!(Denied, "cannot issue a server certificate: {error}";
                "create {} with `quorate certify --postgres NAME`",
                folder.join(CERTIFICATE_FILE).display())
            .into()
        })
    }

    fn issue(&self, address: SocketAddr) -> Result<String> {
        let folder = self.certificates;
        // The result must not become the `postgres.pem` that an operator provides.
        let scratch = folder.join("issuing");
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let lock = File::open(folder)?;
        lock.lock()?;
        // Without roles, this only creates the CA if there is none.
        tls::issue(folder, self.volume, &[], VALID_FOR)?;
        let _ = fs::remove_dir_all(&scratch);
        DirBuilder::new().mode(0o700).create(&scratch)?;
        symlink("../ca.key", scratch.join("ca.key"))?;
        let mut names = Vec::from(["localhost", "127.0.0.1", "::1"].map(String::from));
        names.extend(Some(address.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
        names.extend(certificate::host_name().and_then(|it| certificate::parse_name(&it).ok()));
        let issued = certificate::issue(&scratch, names, VALID_FOR);
        let pem = issued.and_then(|path| Ok(fs::read_to_string(path)?));
        fs::remove_dir_all(&scratch)?;
        pem
    }
}
