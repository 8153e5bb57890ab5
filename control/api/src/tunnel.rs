//! Carries connections from a local Unix socket to a PostgreSQL server on another machine.

use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use quorate_preload::message::{Acceptance, Offer};
use quorate_preload::socket;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest, copy_bidirectional_with_sizes,
};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{self, JoinHandle};

use crate::client::{Client, Path};
use crate::route::Call;
use crate::transport;

/// The value of the `Upgrade` header.
pub(crate) const PROTOCOL: &str = "quorate-postgres";

/// The size of the buffer in each direction: one TLS record.
const BUFFER_BYTES: usize = 16 << 10;

/// The tunnels to and from one machine.
#[derive(Debug)]
pub struct Tunnels {
    client: Arc<Client>,
    path: watch::Sender<Option<Path>>,
}

/// A Unix socket whose connections are tunnelled. Dropping it leaves established ones open.
#[derive(Debug)]
pub struct Listener(JoinHandle<()>);

/// Where a tunnel from another machine ends.
#[derive(Debug)]
pub struct Destination {
    /// The Unix socket of a PostgreSQL server.
    pub socket: PathBuf,
    /// What is written to it at once. A postmaster must not wait a round trip for an [`Offer`].
    pub greeting: Vec<u8>,
    /// Without this, only TCP notices that the other machine is lost.
    pub origin: Option<PathWatch>,
}

/// Follows the addresses by which a machine is reachable.
#[derive(Debug)]
pub struct PathWatch(watch::Receiver<Option<Path>>);

impl PathWatch {
    /// Waits until a connection with `path` cannot work any more.
    ///
    /// Behind a NAT, a connection from the machine has other addresses than those to it. Only a
    /// change of known addresses therefore counts.
    async fn lost(mut self, path: Path) {
        let mut known = *self.0.borrow_and_update();
        while self.0.changed().await.is_ok() {
            let before = std::mem::replace(&mut known, *self.0.borrow_and_update());
            if known.is_none() || (before.is_some() && known != Some(path)) {
                return;
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Tunnels {
    /// Returns the tunnels to the machine of `client`.
    #[must_use]
    pub fn new(client: Arc<Client>) -> Self {
        Self { client, path: watch::Sender::new(None) }
    }

    /// Sets the addresses by which the machine is reachable, or `None` if it is lost. Tunnels with
    /// other addresses are closed: with data in flight, TCP would notice only after 15 minutes.
    pub fn set_path(&self, path: Option<Path>) {
        self.path.send_if_modified(|current| std::mem::replace(current, path) != path);
    }

    /// Returns the watch for a tunnel from this machine.
    #[must_use]
    pub fn watch(&self) -> PathWatch {
        PathWatch(self.path.subscribe())
    }

    /// Listens at `socket`, and connects its clients to the server that `call` selects.
    pub fn listen(&self, socket: &std::path::Path, call: Call, user: u32) -> io::Result<Listener> {
        self.accept(socket, user, move |local, client, watch| {
            carry(local, client, call.clone(), watch)
        })
    }

    /// Listens at `socket` as a server does at its hand-off socket. Passes each offer on to the
    /// server that its `call` selects.
    pub fn listen_for_offers(
        &self,
        socket: &std::path::Path,
        call: impl Fn(Offer) -> Call + Clone + Send + 'static,
        user: u32,
    ) -> io::Result<Listener> {
        self.accept(socket, user, move |local, client, watch| {
            take(local, client, call.clone(), watch)
        })
    }

    /// The server sees every connection as one of its supervisor's user, whom it trusts. So only
    /// root, this process's user and `user` are admitted.
    fn accept<F: Future<Output = io::Result<()>> + Send + 'static>(
        &self,
        socket: &std::path::Path,
        user: u32,
        serve: impl Fn(UnixStream, Arc<Client>, PathWatch) -> F + Send + 'static,
    ) -> io::Result<Listener> {
        let runtime = transport::runtime()?;
        let _entered = runtime.enter();
        let _ = std::fs::remove_file(socket);
        let listener = UnixListener::bind(socket)?;
        std::fs::set_permissions(socket, PermissionsExt::from_mode(0o777))?;
        let (client, path) = (Arc::clone(&self.client), self.path.clone());
        let users = [0, rustix::process::geteuid().as_raw(), user];
        Ok(Listener(runtime.spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(transport::ACCEPT_PAUSE).await;
                    continue;
                };
                if stream.peer_cred().is_ok_and(|peer| users.contains(&peer.uid())) {
                    // After a failure, the connection closes, as with a server that is down.
                    task::spawn(serve(stream, Arc::clone(&client), PathWatch(path.subscribe())));
                }
            }
        })))
    }
}

async fn open(client: Arc<Client>, call: Call) -> io::Result<(TokioIo<Upgraded>, Path)> {
    let opened = task::spawn_blocking(move || client.tunnel(&call).ok()).await?;
    let (remote, path) = opened.ok_or(ErrorKind::ConnectionRefused)?;
    Ok((TokioIo::new(remote), path))
}

async fn carry(
    local: UnixStream,
    client: Arc<Client>,
    call: Call,
    watch: PathWatch,
) -> io::Result<()> {
    let (remote, path) = open(client, call).await?;
    relay(remote, local, path, Some(watch)).await;
    Ok(())
}

/// Takes a client from an `endpoint`, once the remote server has accepted it. The tunnel reads the
/// client's socket itself, which saves a copy of each message.
async fn take(
    mut endpoint: UnixStream,
    client: Arc<Client>,
    call: impl Fn(Offer) -> Call,
    watch: PathWatch,
) -> io::Result<()> {
    let (offer, descriptor) =
        endpoint.async_io(Interest::READABLE, || socket::receive(&endpoint)).await?;
    let (own_address, _) = watch.0.borrow().ok_or(ErrorKind::HostUnreachable)?;
    let (mut remote, path) = open(client, call(offer.leaving(own_address))).await?;
    let Some(descriptor) = descriptor else {
        relay(remote, endpoint, path, Some(watch)).await;
        return Ok(());
    };
    let mut acceptance = [0; Acceptance::BYTES];
    tokio::select! {
        read = remote.read_exact(&mut acceptance) => read?,
        _ = endpoint.read_u8() => return Ok(()),
    };
    // This fails if the endpoint has withdrawn its offer.
    endpoint.write_all(&acceptance).await?;
    let local = std::net::TcpStream::from(descriptor);
    local.set_nonblocking(true)?;
    relay(remote, TcpStream::from_std(local)?, path, Some(watch)).await;
    Ok(())
}

/// Copies bytes in both directions until a side closes, or until the `path` of `remote` is lost.
pub(crate) async fn relay(
    mut remote: TokioIo<Upgraded>,
    mut local: impl AsyncRead + AsyncWrite + Unpin,
    path: Path,
    watch: Option<PathWatch>,
) {
    let lost = async {
        match watch {
            Some(watch) => watch.lost(path).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = copy_bidirectional_with_sizes(&mut remote, &mut local, BUFFER_BYTES, BUFFER_BYTES) => {}
        () = lost => {}
    }
}
