//! What a cluster's endpoints and its servers must agree on: where clients connect, and which
//! certificate they get.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use procfs::net::TcpState;
use quorate_postgres::ServerAddress;
use quorate_postgres::hba::{self, AddressLimits};
use quorate_postgres::pause::Hold;
use quorate_proxy::access::{AddressRange, AddressRules};
use quorate_proxy::certificate::{ServerCertificate, host_name};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::config::VolumeId;

use crate::database_settings::{DatabaseSettings, RuleChanges};
use crate::instance::InstanceSpec;
use crate::locate::ClusterDir;
use crate::{Result, database};

/// How long the primary may take to return its rules.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the certificate in `folder` for the servers of `spec`. If there
/// is none, and none can be issued, it is self-signed, unless it `must_be_trusted`.
pub fn certificate(
    spec: &InstanceSpec,
    folder: &Path,
    volume: VolumeId,
    must_be_trusted: bool,
) -> Result<ServerCertificate> {
    let own = [spec.listen, spec.settings.direct.map(|direct| direct.ip())].into_iter().flatten();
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
    .map_err(Into::into)
}

/// Returns which other machines the endpoints of the database with its settings in `directory`
/// admit, if any. `own_listener` has the address rules of a writer that accepts them itself.
pub fn remote_limits(
    spec: &InstanceSpec,
    directory: &Path,
    own_listener: Option<&RuleChanges>,
) -> Option<AddressLimits> {
    let is_remote = own_listener.is_some() || spec.listen.is_some() || spec.has_other_machines;
    // An edit of the address rules applies at once.
    let edited = DatabaseSettings::load(directory).ok();
    let settings = edited.as_ref().or(spec.checked_settings().ok()).filter(|_| is_remote)?;
    Some(limits(settings, &own_listener.cloned().unwrap_or_default()))
}

fn limits(settings: &DatabaseSettings, changes: &RuleChanges) -> AddressLimits {
    let AddressRules { allow, deny } = changes.apply_to(settings);
    let text = |ranges: Vec<AddressRange>| ranges.iter().map(ToString::to_string).collect();
    AddressLimits { allow: text(allow), deny: text(deny) }
}

/// Returns whether a process listens for other machines at `port`.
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
    let is_remote = file.machines.is_some()
        || file.postgres.is_some_and(|endpoint| is_listening_remotely(endpoint.port()));
    let settings = DatabaseSettings::load(directory).ok().filter(|_| is_remote);
    let remote = settings.map(|settings| limits(&settings, &RuleChanges::default()));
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
