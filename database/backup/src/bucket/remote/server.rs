//! Serves a directory repository at a Unix socket.

use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io, thread};

use futures_util::TryStreamExt;
use object_store::path::Path as Name;
use object_store::{Error, GetOptions, ObjectStoreExt, PutMode};
use rustix::net::Shutdown;
use rustix::net::sockopt::socket_peercred;

use super::{Refusal, Request, Response, receive, send, with_short_path};
use crate::bucket::failure::root_cause;
use crate::bucket::{RUNTIME, directory};

/// The most connections. A client has one for each concurrent request.
const CONNECTIONS_MAX: usize = 256;

/// How long a connection may be idle. Its machine may have been lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running server. Once it is dropped, it handles no further request.
#[derive(Debug)]
pub struct Server {
    listener: UnixListener,
    /// Each connection has a weak reference.
    _root: Arc<PathBuf>,
}

impl Server {
    /// Serves the repository in `root` to this process's user and to root. It never creates `root`.
    pub fn listen(socket: &Path, root: &Path) -> io::Result<Self> {
        let _ = fs::remove_file(socket);
        let listener = with_short_path(socket, |socket| UnixListener::bind(socket))?;
        let root = Arc::new(root.to_path_buf());
        let (accepting, shared) = (listener.try_clone()?, Arc::downgrade(&root));
        thread::Builder::new().name("history".into()).spawn(move || accept(&accepting, &shared))?;
        Ok(Self { listener, _root: root })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This makes a waiting `accept` fail.
        let _ = rustix::net::shutdown(&self.listener, Shutdown::Both);
    }
}

fn accept(listener: &UnixListener, root: &Weak<PathBuf>) {
    while root.strong_count() > 0 {
        let Ok((stream, _)) = listener.accept() else {
            thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        let user = socket_peercred(&stream).map(|peer| peer.uid);
        let is_trusted =
            user.is_ok_and(|user| user.is_root() || user == rustix::process::geteuid());
        if is_trusted && root.weak_count() <= CONNECTIONS_MAX {
            let root = Weak::clone(root);
            let _ =
                thread::Builder::new().name("history".into()).spawn(move || serve(&stream, &root));
        }
    }
}

fn serve(stream: &UnixStream, root: &Weak<PathBuf>) -> io::Result<()> {
    let runtime = RUNTIME.as_ref().map_err(io::Error::other)?;
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    loop {
        let (request, object) = receive(stream)?;
        let Some(root) = root.upgrade().map(Arc::unwrap_or_clone) else { return Ok(()) };
        match runtime.block_on(respond(&root, request, object)) {
            Ok((response, object)) => send(stream, &Ok::<_, Refusal>(response), &[&object])?,
            Err(refusal) => send(stream, &Err::<Response, _>(refusal), &[])?,
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the enum is the library's")]
impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::NotFound { .. } => Self::NotFound,
            Error::AlreadyExists { .. } => Self::Exists,
            other => Self::Failed(root_cause(&other)),
        }
    }
}

async fn respond(
    root: &Path,
    request: Request,
    object: Vec<u8>,
) -> Result<(Response, Vec<u8>), Refusal> {
    let store = directory::open(root).map_err(|error| Refusal::Failed(error.to_string()))?;
    let parse = |name: String| Name::parse(name).map_err(Error::from);
    let mut response = Response::default();
    match request {
        Request::Get { name, range } => {
            let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
            let found = store.get_opts(&parse(name)?, options).await?;
            response.objects.push(found.meta.clone().into());
            return Ok((response, found.bytes().await?.into()));
        }
        Request::Head { name } => response.objects.push(store.head(&parse(name)?).await?.into()),
        Request::Put { name, is_new } => {
            let name = parse(name)?;
            let prepared = directory::prepare(root, name.as_ref());
            prepared.map_err(|error| Refusal::Failed(error.to_string()))?;
            let mode = if is_new { PutMode::Create } else { PutMode::Overwrite };
            store.put_opts(&name, object.into(), mode.into()).await?;
        }
        Request::Delete { name } => store.delete(&parse(name)?).await?,
        Request::List { directory } => {
            let objects = store.list(Some(&parse(directory)?));
            response.objects = objects.map_ok(Into::into).try_collect().await?;
        }
        Request::Directories { directory } => {
            let found = store.list_with_delimiter(Some(&parse(directory)?)).await?;
            response.directories = found.common_prefixes.iter().map(Name::to_string).collect();
        }
        Request::Space => response.space = directory::space(root),
        Request::RemoveStaleUploads => directory::remove_stale_uploads(root, crate::now()),
    }
    Ok((response, Vec::new()))
}
