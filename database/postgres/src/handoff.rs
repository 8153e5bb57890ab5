//! Prepares a server to take over the endpoints' clients: the preload library, its socket and TLS.
//!
//! The certificate is next to the server's mount point. It is not on the volume, so no clone, base
//! backup or storage node gets its key.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::{fmt, fs};

use quorate_preload::message::{DIRECTORY, LINK, LOADED, PROBE_VARIABLE};

use crate::fresh_reads::FreshReads;
use crate::hba::AddressLimits;
use crate::mounted::refusal;
use crate::storage::Storage;
use crate::{
    DATA, PostgresError, Programs, Reporter, SOCKETS, ServerPaths, chown, datadir, doing, replace,
};

const CERTIFICATE_FILE: &str = "server.pem";

/// The files that this module keeps next to a server's sockets.
pub(crate) const FILES: [&str; 2] = [CERTIFICATE_FILE, LINK];

/// A certificate for PostgreSQL's clients.
#[derive(Eq, PartialEq)]
pub struct Certificate {
    /// Its chain and its key.
    pub pem: String,
    /// Its hash for channel binding, in hexadecimal, if it has one.
    pub fingerprint: Option<String>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Certificate").field(&self.fingerprint).finish()
    }
}

/// Follows the certificate of the endpoints.
pub trait CertificateSource: fmt::Debug + Send + Sync {
    /// Returns the current one.
    fn certificate(&self) -> Arc<Certificate>;
}

/// How clients reach a server.
#[derive(Clone, Debug)]
pub struct ClientAccess {
    /// What it presents to them.
    pub certificate: Arc<dyn CertificateSource>,
    /// Where it also listens itself. That port becomes its `port`, and the caller must hold a
    /// [lease](crate::watchdog::Watchdog::require_lease) for it.
    pub direct: Option<SocketAddr>,
    /// Which other machines the endpoints admit, if any. A migration must not admit more.
    pub remote: Option<AddressLimits>,
    /// What its read-only sessions wait for, unless their reads are eventual.
    pub reads: FreshReads,
}

/// Returns the socket at which the server with these `sockets` takes clients, while it is open.
#[must_use]
pub fn socket(sockets: &Path) -> PathBuf {
    sockets.with_file_name(LINK)
}

/// Removes what an earlier server has left.
pub(crate) fn withdraw(reporter: &Reporter) {
    reporter.update(|report| report.fingerprint = None);
    FILES.iter().for_each(|name| _ = fs::remove_file(reporter.sockets().with_file_name(name)));
}

/// Checks that PostgreSQL loads the library, and has TLS. The dynamic loader only warns of a
/// library that it cannot load.
///
/// # Errors
/// [`PostgresError`] has the cause.
pub fn check(programs: &Programs) -> Result<(), PostgresError> {
    const LOADING: &str = "loading Quorate's library into PostgreSQL";
    let mut command = programs.server();
    quorate_preload::preload(&mut command).map_err(doing(LOADING))?;
    command.env(OsStr::from_bytes(PROBE_VARIABLE.to_bytes()), "1").stdin(Stdio::null());
    command.args(["-D", "/", "--config-file=/dev/null", "--log-min-messages=fatal"]);
    command.args(["--ssl=on", "-C", "ssl"]);
    let output = command.output().map_err(doing(LOADING))?;
    let words = String::from_utf8_lossy(output.stderr.trim_ascii());
    let program = programs.directory().join("postgres");
    let program = program.display();
    if !output.stdout.starts_with(LOADED.as_bytes()) {
        let cause = if words.is_empty() { "it ignores LD_PRELOAD" } else { &words };
        let hint = "it must be linked dynamically, have no setuid bit or file capabilities, and be \
            allowed to map /proc/self/fd";
        return Err(refusal(LOADING, format!("{program}: {cause}. Hint: {hint}")));
    }
    output.status.success().ok_or_else(|| {
        let hint = "install a PostgreSQL that is built with OpenSSL";
        refusal("enabling TLS", format!("{program}: {words}. Hint: {hint}"))
    })
}

/// The part of a server that takes clients.
#[derive(Debug)]
pub(crate) struct Intake {
    programs: Programs,
    reporter: Reporter,
    source: Arc<dyn CertificateSource>,
    /// What is in the certificate's file. `None` if the server has the user's own certificate.
    installed: Option<Arc<Certificate>>,
}

impl Intake {
    /// Prepares everything but the socket's [directory](Self::directory).
    pub(crate) fn prepare(
        access: &ClientAccess,
        programs: &Programs,
        places: &ServerPaths,
        storage: &dyn Storage,
    ) -> Result<Self, PostgresError> {
        check(programs)?;
        let data = places.files.join(DATA);
        let mut intake = Self {
            programs: programs.clone(),
            reporter: places.reporter.clone(),
            source: Arc::clone(&access.certificate),
            installed: None,
        };
        // Direct clients get the user's own certificate. The endpoints then present theirs.
        let is_configured = || {
            datadir::may_set(storage, &["ssl_cert_file"])
                && datadir::configured(programs, &data, "ssl_cert_file")
                    .is_some_and(|file| file != "server.crt")
        };
        if access.direct.is_none() || !(storage.exists("data/server.crt") || is_configured()) {
            intake.install(access.certificate.certificate(), || ())?;
        }
        Ok(intake)
    }

    /// Returns the settings for the server's command line.
    pub(crate) fn settings(&self) -> Vec<String> {
        let path = self.reporter.sockets().with_file_name(CERTIFICATE_FILE);
        let names = ["ssl_cert_file", "ssl_key_file"].iter().filter(|_| self.installed.is_some());
        names.map(|name| format!("{name}={}", path.display())).chain(["ssl=on".into()]).collect()
    }

    /// Creates the directory that the server needs in its `unix_socket_directories`.
    pub(crate) fn directory(&self) -> Result<PathBuf, PostgresError> {
        let directory = self.reporter.sockets().join(DIRECTORY);
        let created = self.programs.files().create_directory(&directory, 0o700);
        created.map(|()| directory).map_err(doing("creating the server's socket directory"))
    }

    /// Lets the server, which has this `port`, take clients.
    pub(crate) fn open(&self, port: u16) -> Result<(), PostgresError> {
        self.close();
        let target = Path::new(SOCKETS).join(DIRECTORY).join(format!(".s.PGSQL.{port}"));
        std::os::unix::fs::symlink(target, socket(self.reporter.sockets()))
            .map_err(doing("opening the server to clients"))
    }

    /// Makes the server decline clients, which then stay with their endpoints. Otherwise it would
    /// send them the error of a server that is shutting down.
    pub(crate) fn close(&self) {
        let _ = fs::remove_file(socket(self.reporter.sockets()));
    }

    /// Installs the endpoints' certificate if that has changed, and then calls `reload`.
    pub(crate) fn renew(&mut self, reload: impl FnOnce()) -> Result<(), PostgresError> {
        let current = self.source.certificate();
        if self.installed.as_ref().is_some_and(|installed| *installed != current) {
            self.install(current, reload)?;
        }
        Ok(())
    }

    fn install(
        &mut self,
        certificate: Arc<Certificate>,
        reload: impl FnOnce(),
    ) -> Result<(), PostgresError> {
        let failed = || doing("writing the server's certificate");
        self.reporter.update(|report| report.fingerprint = None);
        let path = self.reporter.sockets().with_file_name(CERTIFICATE_FILE);
        replace(&path, &certificate.pem, 0o600).map_err(failed())?;
        chown(&path, self.programs.owner())?;
        reload();
        self.reporter.update(|report| report.fingerprint.clone_from(&certificate.fingerprint));
        self.installed = Some(certificate);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
