//! Carries connections from a local Unix socket to a PostgreSQL server on another machine.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::{self, JoinHandle};

use crate::client::{Client, Path};
use crate::route::Call;
use crate::transport;

/// The value of the `Upgrade` header.
pub(crate) const PROTOCOL: &str = "quorate-postgres";

/// The size of the buffer in each direction: one TLS record.
const BUFFER_BYTES: usize = 16 << 10;

/// The pause after a failed accept: the process may be out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// The tunnels to one machine.
#[derive(Debug)]
pub struct Tunnels {
    client: Arc<Client>,
    path: watch::Sender<Option<Path>>,
}

/// A Unix socket whose connections are tunnelled. Dropping it leaves established ones open.
#[derive(Debug)]
pub struct Listener(JoinHandle<()>);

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

    /// Listens at `socket`, and connects its clients to the server that `call` selects.
    ///
    /// The server sees every client as the user of its supervisor, whom it trusts. So only root,
    /// this process's user and `user` are admitted.
    pub fn listen(&self, socket: &std::path::Path, call: Call, user: u32) -> io::Result<Listener> {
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
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                if stream.peer_cred().is_ok_and(|peer| users.contains(&peer.uid())) {
                    task::spawn(carry(stream, Arc::clone(&client), call.clone(), path.subscribe()));
                }
            }
        })))
    }
}

async fn carry(
    local: UnixStream,
    client: Arc<Client>,
    call: Call,
    mut current: watch::Receiver<Option<Path>>,
) {
    // The local client sees a closed connection, as with a server that is down.
    let Ok(Ok((remote, path))) = task::spawn_blocking(move || client.tunnel(&call)).await else {
        return;
    };
    let is_lost =
        async { while current.changed().await.is_ok() && *current.borrow() == Some(path) {} };
    tokio::select! {
        _ = relay(remote, local) => {}
        () = is_lost => {}
    }
}

pub(crate) async fn relay(remote: Upgraded, mut local: UnixStream) -> io::Result<()> {
    let mut remote = TokioIo::new(remote);
    tokio::io::copy_bidirectional_with_sizes(&mut remote, &mut local, BUFFER_BYTES, BUFFER_BYTES)
        .await
        .map(drop)
}
