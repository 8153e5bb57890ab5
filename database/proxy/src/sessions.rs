//! Watches the sessions whose sockets a server has taken over. It sees none of their bytes.
//!
//! The endpoint keeps its own descriptor of each client, to disconnect those of a fenced server.
//! The client therefore sees the end of its session only when the endpoint passes that on.

use std::collections::HashMap;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::{io, thread};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token};
use parking_lot::Mutex;
use rustix::net::Shutdown;

use crate::stream::Stream;

/// The maximum number of events per poll.
const EVENTS_MAX: usize = 256;

/// Sessions that each hold a guard `G`, which is dropped when the backend exits.
#[derive(Debug)]
pub(crate) struct Sessions<G> {
    registry: Registry,
    open: Arc<Mutex<HashMap<Token, Session<G>>>>,
}

#[derive(Debug)]
struct Session<G> {
    client: Stream,
    _server: Stream,
    _guard: G,
}

impl<G> Drop for Session<G> {
    fn drop(&mut self) {
        // Closing is not enough: a withdrawn offer to a frozen server also holds the socket.
        let _ = rustix::net::shutdown(&*self.client.socket, Shutdown::Write);
    }
}

impl<G: Send + 'static> Sessions<G> {
    pub(crate) fn start() -> io::Result<Self> {
        let mut poll = Poll::new()?;
        let sessions = Self { registry: poll.registry().try_clone()?, open: Arc::default() };
        let open = Arc::clone(&sessions.open);
        let watch = move || {
            let mut events = Events::with_capacity(EVENTS_MAX);
            loop {
                // A signal may interrupt the wait.
                let _ = poll.poll(&mut events, None);
                // The reading side alone may have been shut down by a withdrawal that came late.
                for event in events.iter().filter(|event| event.is_write_closed()) {
                    open.lock().remove(&event.token());
                }
            }
        };
        thread::Builder::new().name("sessions".into()).spawn(watch)?;
        Ok(sessions)
    }

    /// Keeps client `number` until its connection to the `server` closes.
    pub(crate) fn add(
        &self,
        number: u64,
        client: Stream,
        server: Stream,
        guard: G,
    ) -> io::Result<()> {
        let token = Token(usize::try_from(number).map_err(io::Error::other)?);
        let descriptor = server.socket.as_raw_fd();
        let session = Session { client, _server: server, _guard: guard };
        let mut open = self.open.lock();
        self.registry.register(&mut SourceFd(&descriptor), token, Interest::READABLE)?;
        open.insert(token, session);
        Ok(())
    }
}
