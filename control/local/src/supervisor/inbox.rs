//! The messages that wake the supervisor's loop.

use std::sync::mpsc::{self, Sender};

use quorate_cluster::Result;
use quorate_cluster::cluster::ClusterError;
use quorate_cluster::cluster::request::{Answer, Request, Supervisor};

/// A signal, or a request of an operation with the channel for its reply.
#[derive(Debug)]
pub(super) enum Message {
    Signal(i32),
    Request(Request, Sender<Answer>),
    StopWriter(String, Sender<bool>),
    Stop,
}

/// The supervisor, as the operations in its own process see it.
#[derive(Debug)]
pub(super) struct Inbox(pub(super) Sender<Message>);

impl Inbox {
    fn ask<T>(&self, message: impl FnOnce(Sender<T>) -> Message) -> Result<T, ClusterError> {
        let (sender, reply) = mpsc::channel();
        let reply = self.0.send(message(sender)).ok().and_then(|()| reply.recv().ok());
        reply.ok_or_else(|| ClusterError::Said { words: "the cluster is stopping".into() })
    }
}

impl Supervisor for Inbox {
    fn request(&self, request: &Request) -> Result<Answer, ClusterError> {
        self.ask(|reply| Message::Request(request.clone(), reply))?.into_result()
    }

    fn stop_writer(&self, name: &str) -> Result<()> {
        let is_running = self.ask(|reply| Message::StopWriter(name.into(), reply))?;
        if is_running { Ok(()) } else { Err("the supervisor does not run it".into()) }
    }

    fn stop(&self) -> Result<()> {
        // This fails only if the supervisor is stopping already.
        let _ = self.0.send(Message::Stop);
        Ok(())
    }
}
