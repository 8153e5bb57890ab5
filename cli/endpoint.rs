//! Where clients of a cluster's PostgreSQL connect.

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_mount::mounting;
use quorate_mount::postgres::{Programs, endpoint};
use quorate_node::cluster::{self, ClusterError, ClusterFile};
use quorate_node::env::real::random;
use quorate_node::tls::FOLDER;

use crate::Outcome;
use crate::followers::{self, Followers, Supervisor};
use crate::mount::PASSWORD;
use crate::remote::{self, Entrance, Shown};
use crate::{pg, stuck};

/// The port of a new database, unless somebody else has it.
const PORT: u16 = 5432;

/// How many ports a new database tries.
const PORTS_MAX: usize = 100;

/// How long a cluster that was killed may take to give its ports back.
const RELEASE_MAX: Duration = Duration::from_secs(1);

/// Where somebody wants clients to connect.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ports {
    pub(crate) writes: Option<u16>,
    /// For clients that only read.
    pub(crate) reads: Option<u16>,
    /// The address of this machine for clients on others.
    pub(crate) remote: Option<IpAddr>,
}

/// What a cluster needs for PostgreSQL before it starts.
#[derive(Debug)]
pub(crate) struct Endpoint {
    listener: TcpListener,
    /// For clients that only read.
    readers: TcpListener,
    /// The same two for clients on other machines.
    remote: Option<[TcpListener; 2]>,
}

const fn at(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

/// Listens at the port that is `wanted`, or where clients have connected `earlier`: they would look
/// for the database there. A new one is at port `usual`, or at the next one of every second that is
/// free: one that the system chose could be somebody's outgoing connection later.
fn listen(
    wanted: Option<u16>,
    earlier: Option<SocketAddr>,
    usual: u16,
    option: &str,
) -> Result<TcpListener, Box<dyn Error>> {
    let Some(address) = wanted.map(at).or(earlier) else {
        let mut usual = (usual..).step_by(2).take(PORTS_MAX).map(at);
        let free = usual.find_map(|address| TcpListener::bind(address).ok());
        return free.map_or_else(|| Ok(TcpListener::bind(at(0))?), Ok);
    };
    let mut bound = TcpListener::bind(address);
    pg::look_until(RELEASE_MAX, || {
        if bound.is_err() {
            bound = TcpListener::bind(address);
        }
        bound.is_ok()
    });
    bound.map_err(|error| {
        let holder = holder(address.port()).map_or_else(String::new, |it| format!(" ({it} does)"));
        format!(
            "cannot listen at {address}, where clients of this database connect: {error}{holder}. \
             End whoever does, or give another port with `{option}=PORT`, and tell the clients"
        )
        .into()
    })
}

/// Returns who listens at `port`, as far as the system tells this user.
fn holder(port: u16) -> Option<String> {
    let sockets = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
    let sockets = sockets.into_iter().flatten().collect::<String>();
    let inode = sockets.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_own = words.get(1)?.ends_with(&format!(":{port:04X}"));
        // 0A: it listens.
        (is_own && *words.get(3)? == "0A").then(|| words.get(9).map(ToString::to_string))?
    })?;
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let numbers = fs::read_dir("/proc").ok()?.flatten();
    // Beside processes by number there is `self`, for example.
    let mut numbers = numbers.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let process = |number: u32| Path::new("/proc").join(number.to_string());
    let number = numbers.find(|number| {
        let files = fs::read_dir(process(*number).join("fd")).into_iter().flatten().flatten();
        files.map(|file| fs::read_link(file.path())).any(|it| it.is_ok_and(|it| it == socket))
    })?;
    let name = fs::read_to_string(process(number).join("comm")).ok()?;
    Some(format!("process {number}, `{}`", name.trim()))
}

/// Makes a password for the first user of the database in `directory`, unless there is one.
pub(crate) fn make_password(directory: &Path) -> Outcome {
    let path = directory.join(PASSWORD);
    if !path.exists() {
        let password = format!("{:016x}{:016x}", random()?, random()?);
        let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        file?.write_all(password.as_bytes())?;
    }
    Ok(())
}

impl Endpoint {
    /// Takes the address that clients connect to: that of the cluster's last start, or the one of
    /// `ports`; and one for those that only read. Makes a password for the first user unless there
    /// is one. The cluster is to have so many `readers`, or those that it had.
    pub(crate) fn prepare(
        directory: &Path,
        earlier: Option<SocketAddr>,
        ports: Ports,
        readers: Option<usize>,
    ) -> Result<Self, Box<dyn Error>> {
        if cluster::running(directory)?.is_some() {
            // It has those ports.
            return Err(ClusterError::Live { directory: directory.to_path_buf() }.into());
        }
        if ports.writes.is_some_and(|port| port != 0) && ports.writes == ports.reads {
            return Err("readers need a port of their own: give another `--readers-port`".into());
        }
        Programs::find()?;
        quorate_mount::timeouts::check()?;
        mounting::check()?;
        fs::create_dir_all(directory)?;
        make_password(directory)?;
        let listener = listen(ports.writes, earlier, PORT, "--postgres")?;
        let found = Followers::load(directory);
        let before = found.as_ref().map(|found| found.address);
        let of_readers = listen(ports.reads, before, PORT.saturating_add(1), "--readers-port")?;
        let names = found.map_or_else(Vec::new, |found| found.names);
        let mut followers = Followers { address: of_readers.local_addr()?, names };
        if let Some(count) = readers {
            followers.resize(count);
        }
        if let Some(ip) = ports.remote
            && (ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::LOCALHOST)
        {
            return Err(format!(
                "`--listen` takes one address by which other machines reach this one, such as \
                 `hostname -I` shows, and not {ip}"
            )
            .into());
        }
        let addresses = [listener.local_addr()?, followers.address];
        let remote = ports.remote.map(|ip| {
            let [writes, reads] =
                addresses.map(|it| remote::listen((ip, it.port()).into(), "--listen"));
            Ok::<_, String>([writes?, reads?])
        });
        let remote = remote.transpose()?;
        followers.save(directory)?;
        Ok(Self { listener, readers: of_readers, remote })
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Passes connections on to whichever writer process has the server, and to the readers, which
    /// run until what is returned ends.
    pub(crate) fn serve(
        self,
        file: &ClusterFile,
        directory: &Path,
    ) -> Result<Supervisor, Box<dyn Error>> {
        let sockets = file.writers().map(|writer| pg::sockets(file, &writer.name));
        let sockets: Vec<PathBuf> = sockets.collect();
        let home = followers::home(file);
        if let Some(listeners) = self.remote {
            let own = listeners.first().map(TcpListener::local_addr).transpose()?;
            let names = own.map(|it| it.ip().to_string()).into_iter().chain(remote::own_name());
            let shown = Shown::of(directory.join(FOLDER), file.volume(), names.collect())?;
            let servers = [self.listener.local_addr()?, self.readers.local_addr()?];
            for (listener, server) in listeners.into_iter().zip(servers) {
                Entrance::new(server, shown.clone()).open(listener)?;
            }
        }
        endpoint::start(self.listener, sockets.clone(), None)?;
        endpoint::start(self.readers, sockets, Some(home.clone()))?;
        stuck::watch(file.volume())?;
        Ok(Supervisor::start(directory, home)?)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Clients have the port in their configuration: at another one they would look in vain.
    #[test]
    fn a_port_that_is_taken_is_not_changed_silently() {
        let other = TcpListener::bind(at(0)).unwrap();
        let address = other.local_addr().unwrap();
        let said = listen(None, Some(address), PORT, "--postgres").unwrap_err().to_string();
        let own = format!("process {}", std::process::id());
        assert!(said.contains(&address.to_string()) && said.contains("--postgres=PORT"), "{said}");
        assert!(said.contains(&own) || !cfg!(target_os = "linux"), "{said}");
        let next = listen(None, None, address.port(), "--postgres").unwrap().local_addr().unwrap();
        assert!(
            next.port() > address.port() && (next.port() - address.port()).is_multiple_of(2),
            "{next}"
        );
        drop(other);
        assert_eq!(listen(None, Some(address), PORT, "").unwrap().local_addr().unwrap(), address);
    }
}
