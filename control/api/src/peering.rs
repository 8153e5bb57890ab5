//! Connections between regions: mutual TLS between the writers of two volumes, each with its own
//! certificate authority.
//!
//! After the handshake, the accepting side sends its generation as 64 bits, little-endian. That
//! also tells the other side that its certificate was accepted. Each side's caller then gets a Unix
//! socket, which it can read and write from different threads.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use quorate_runtime::hosts;
use quorate_runtime::tls::{Settings, TlsError};
use quorate_wire::config::VolumeId;
use quorate_wire::identity::{CertifiedRole, Identity};
use rustix::net::sockopt;
use rustls::CommonState;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::transport;

/// How long connecting and the handshake may each take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long sent data may stay unacknowledged, in milliseconds. A session gives up before that.
const UNACKNOWLEDGED_MS: u32 = 20_000;

/// How long one direction may continue after the other has ended.
const LINGER: Duration = Duration::from_secs(2);

/// The size of the buffer in each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// The region that accepts connections.
pub trait Acceptor: Send + Sync {
    /// Returns the TLS settings for a new connection.
    fn settings(&self) -> io::Result<Settings>;

    /// Returns this region's generation, if the writer of `volume` may connect.
    fn admit(&self, volume: VolumeId) -> Option<u64>;

    /// Serves an admitted connection, on a thread of its own.
    fn serve(&self, volume: VolumeId, stream: UnixStream);
}

/// A port for other regions. Dropping it leaves established connections open.
#[derive(Debug)]
pub struct Listener(JoinHandle<()>);

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Accepts other regions at `address`, in the background.
pub fn listen(address: SocketAddr, acceptor: Arc<dyn Acceptor>) -> io::Result<Listener> {
    let runtime = transport::runtime()?;
    let listener = std::net::TcpListener::bind(hosts::bind_address(address))?;
    listener.set_nonblocking(true)?;
    let _entered = runtime.enter();
    let handshake = move |stream| authenticate(stream, Arc::clone(&acceptor));
    Ok(Listener(runtime.spawn(transport::accept(TcpListener::from_std(listener)?, handshake))))
}

async fn authenticate(stream: TcpStream, acceptor: Arc<dyn Acceptor>) -> io::Result<()> {
    configure(&stream)?;
    let tls = TlsAcceptor::from(acceptor.settings()?.server());
    let mut stream = timeout(CONNECT_TIMEOUT, tls.accept(stream)).await??;
    let volume = writer_of(stream.get_ref().1).ok_or(io::ErrorKind::PermissionDenied)?;
    let generation = acceptor.admit(volume).ok_or(io::ErrorKind::PermissionDenied)?;
    stream.write_u64_le(generation).await?;
    stream.flush().await?;
    let stream = bridge(stream)?;
    thread::Builder::new().name("region".into()).spawn(move || acceptor.serve(volume, stream))?;
    Ok(())
}

/// Connects to the active writer of `volume`, which is at one of `addresses`. Returns its
/// generation, and the connection.
pub fn connect(
    addresses: &[String],
    settings: &Settings,
    volume: VolumeId,
) -> io::Result<(u64, UnixStream)> {
    let (sender, outcomes) = mpsc::channel();
    for address in addresses {
        let (address, sender, settings) = (address.clone(), sender.clone(), settings.clone());
        thread::Builder::new().name("connect".into()).spawn(move || {
            let outcome = connect_to(&address, &settings, volume);
            let _ = sender.send(outcome.map_err(|it| format!("{address}: {}", describe(&it))));
        })?;
    }
    drop(sender);
    let mut causes = Vec::new();
    for outcome in outcomes {
        match outcome {
            Ok(connected) => return Ok(connected),
            Err(cause) => causes.push(cause),
        }
    }
    causes.sort();
    Err(io::Error::other(causes.join("; ")))
}

fn connect_to(
    address: &str,
    settings: &Settings,
    volume: VolumeId,
) -> io::Result<(u64, UnixStream)> {
    let stream = hosts::connect(hosts::parse(address).map_err(io::Error::other)?, CONNECT_TIMEOUT)?;
    stream.set_nonblocking(true)?;
    let name = ServerName::from(stream.peer_addr()?.ip());
    let handshake = async {
        let stream = TcpStream::from_std(stream)?;
        configure(&stream)?;
        let mut stream = TlsConnector::from(settings.client()).connect(name, stream).await?;
        if writer_of(stream.get_ref().1) != Some(volume) {
            return Err(io::Error::other(format!("it is not a writer of volume {volume}")));
        }
        Ok((stream.read_u64_le().await?, bridge(stream)?))
    };
    transport::runtime()?.block_on(async { timeout(CONNECT_TIMEOUT, handshake).await })?
}

fn describe(error: &io::Error) -> String {
    let hint = "If its certificate authority was replaced, add the region again";
    match error.get_ref().and_then(|it| it.downcast_ref()).map(TlsError::of) {
        Some(TlsError::TheirsUnknown) => {
            format!("its certificate is not from the authority of that region. {hint}")
        }
        Some(TlsError::OursUnknown) => "it does not trust this region's certificate".into(),
        Some(other) => other.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "it closed the connection".into(),
        None if error.kind() == io::ErrorKind::TimedOut => "it does not respond".into(),
        None => error.to_string(),
    }
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    transport::configure(stream)?;
    Ok(sockopt::set_tcp_user_timeout(stream, UNACKNOWLEDGED_MS)?)
}

fn writer_of(connection: &CommonState) -> Option<VolumeId> {
    let Identity { volume, role } = transport::peer(connection)?;
    (role == CertifiedRole::Writer).then_some(volume)
}

/// Returns a socket whose bytes a background task copies to and from `remote`.
fn bridge(remote: impl AsyncRead + AsyncWrite + Send + 'static) -> io::Result<UnixStream> {
    let (outer, inner) = UnixStream::pair()?;
    inner.set_nonblocking(true)?;
    let (from_local, to_local) = tokio::net::UnixStream::from_std(inner)?.into_split();
    let (from_remote, to_remote) = tokio::io::split(remote);
    tokio::spawn(async move {
        let mut outbound = std::pin::pin!(copy(from_local, to_remote));
        let mut inbound = std::pin::pin!(copy(from_remote, to_local));
        // A refusal may still be on its way when a write fails.
        tokio::select! {
            () = &mut outbound => drop(timeout(LINGER, inbound).await),
            () = &mut inbound => drop(timeout(LINGER, outbound).await),
        }
    });
    Ok(outer)
}

async fn copy(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let _ = tokio::io::copy_buf(&mut BufReader::with_capacity(BUFFER_BYTES, from), &mut to).await;
    let _ = to.shutdown().await;
}
