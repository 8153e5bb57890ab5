//! What a cluster's endpoints and its servers must agree on: where clients connect, and which
//! certificate they get.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use procfs::net::TcpState;
use quorate_postgres::ServerAddress;
use quorate_postgres::hba::{self, AddressLimits};
use quorate_postgres::pause::Hold;
use quorate_proxy::access::{AddressRange, AddressRules};
use quorate_proxy::certificate::{ServerCertificate, host_name};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::state_file;
use quorate_runtime::tls::FOLDER;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::config::VolumeId;

use crate::database_settings::{DatabaseSettings, RuleChanges};
use crate::locate::ClusterDir;
use crate::{Result, database};

/// The file in a local cluster's directory with the address of `--listen` in this run.
const LISTEN_FILE: &str = "endpoints.listen";

/// How long the primary may take to return its rules.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// Records where the endpoints of a starting local cluster accept `remote` clients.
pub fn begin_run(directory: &Path, remote: Option<IpAddr>) -> io::Result<()> {
    ServerCertificate::forget_generated(&directory.join(FOLDER));
    let path = directory.join(LISTEN_FILE);
    match remote {
        Some(ip) => state_file::publish(&path, ip.to_string()),
        None if path.exists() => fs::remove_file(path),
        None => Ok(()),
    }
}

fn listen_address(directory: &Path) -> Option<IpAddr> {
    fs::read_to_string(directory.join(LISTEN_FILE)).ok()?.parse().ok()
}

fn direct_address(directory: &Path) -> Option<IpAddr> {
    Some(DatabaseSettings::active(directory).ok()?.direct?.ip())
}

/// Returns the certificate in `folder` for the database with its settings in `directory`. If there
/// is none, and none can be issued, it is self-signed, unless it `must_be_trusted`.
pub fn certificate(
    directory: &Path,
    folder: &Path,
    volume: VolumeId,
    must_be_trusted: bool,
) -> Result<ServerCertificate> {
    let own = [listen_address(directory), direct_address(directory)].into_iter().flatten();
    let addresses = own.chain([Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
    let addresses = addresses.map(|ip| ip.to_string());
    let names = Vec::from_iter(addresses.chain(host_name()).chain(["localhost".into()]));
    match ServerCertificate::load_or_generate(folder.into(), volume, names.clone()) {
        // The CA's key may be kept elsewhere, and local clients must still be able to connect.
        Err(error) if !must_be_trusted => {
            tracing::warn!(%error, "using a self-signed certificate for PostgreSQL");
            ServerCertificate::self_signed(folder.into(), names)
        }
        result => result,
    }
    .map_err(|error| error.to_string().into())
}

/// Returns which other machines the endpoints of the database with its settings in `directory`
/// admit, if any. `own_listener` has the address rules of a writer that accepts them itself.
pub fn remote_limits(
    directory: &Path,
    own_listener: Option<&RuleChanges>,
) -> Option<AddressLimits> {
    let is_remote = own_listener.is_some()
        || listen_address(directory).is_some()
        || ClusterDir::new(directory).is_machine();
    limits(directory, &own_listener.cloned().unwrap_or_default()).filter(|_| is_remote)
}

fn limits(directory: &Path, changes: &RuleChanges) -> Option<AddressLimits> {
    let settings =
        DatabaseSettings::load(directory).or_else(|_| DatabaseSettings::active(directory));
    let AddressRules { allow, deny } = changes.apply_to(&settings.ok()?);
    let text = |ranges: Vec<AddressRange>| ranges.iter().map(ToString::to_string).collect();
    Some(AddressLimits { allow: text(allow), deny: text(deny) })
}

/// Returns whether a process listens for other machines at `port`. An earlier release does not
/// record the address of `--listen`.
fn is_listening_remotely(port: u16) -> bool {
    let mut sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    sockets.any(|socket| {
        let address = socket.local_address;
        socket.state == TcpState::Listen
            && address.port() == port
            && address.ip() != Ipv4Addr::LOCALHOST
    })
}

/// Returns what the next start will change in `pg_hba.conf`, or `None` if no primary runs.
///
/// An earlier release runs the cluster at that point, so this finds the primary by its sockets.
pub fn preview_migration(directory: &Path, file: &ClusterFile) -> Result<Option<Vec<String>>> {
    let dir = ClusterDir::new(directory);
    let is_remote = dir.is_machine()
        || file.postgres.is_some_and(|endpoint| is_listening_remotely(endpoint.port()));
    let remote = limits(directory, &RuleChanges::default()).filter(|_| is_remote);
    let mut outcome = Ok(None);
    for sockets in database::all_sockets(file).into_iter().filter(|_| !dir.is_stopped()) {
        let clock = Clock::start();
        let is_late = || clock.now() > Timestamp::new(database::START_TIMEOUT);
        // A writer that never pauses takes no holds.
        let _hold = Hold::at(&sockets).map(|hold| hold.granted(&is_late));
        if UnixStream::connect(quorate_postgres::socket(&sockets)).is_ok() {
            let clock = Clock::start();
            let is_late = || clock.now() > Timestamp::new(PREVIEW_TIMEOUT);
            outcome = hba::preview(&ServerAddress::new(sockets, None), remote.as_ref(), &is_late)
                .map(Some);
            if outcome.is_ok() {
                break;
            }
        }
    }
    Ok(outcome?)
}
