//! Relays a client's login to its server, up to the first `ReadyForQuery`.

use std::io::{self, ErrorKind};
use std::mem;
use std::path::Path;
use std::time::Duration;

use quorate_postgres::internal_role::ROLE;
use quorate_postgres::{ServerAddress, USER};

use crate::protocol::{
    MESSAGE_BYTES_MAX, Message, Packet, Refusal, SASL, SASL_CONTINUE, SASL_FINAL, StartupError,
};
use crate::scram::{self, Exchange, InitialResponse, Proof, Verifier};
use crate::stream::{self, ClientWait, Deadline, Stream};
use crate::verifiers::Verifiers;

/// The bound on a login. The server's `authentication_timeout`, which is at most this, ends it
/// earlier unless the server is frozen.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);

/// How long the lookup of a verifier may take.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The SQLSTATE of a wrong password.
const INVALID_PASSWORD: &[u8] = b"28P01";

/// Returns whether `request` offers SCRAM.
fn is_scram(request: &Message) -> bool {
    let mechanisms = request.data_of(SASL).unwrap_or_default();
    mechanisms.split(|byte| *byte == 0).any(|name| name == scram::MECHANISM)
}

/// Which side checks that a client has bound its login to the certificate that it has seen.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Binding<'a> {
    /// The server, which has the same certificate, or none is needed.
    Server,
    /// The endpoint, whose certificate has this binding data.
    Endpoint(Option<&'a [u8]>),
}

/// A login in progress.
pub(crate) struct Login<'a> {
    pub(crate) client: &'a mut Stream,
    pub(crate) server: Stream,
    pub(crate) address: &'a ServerAddress,
    pub(crate) packet: &'a Packet,
    pub(crate) verifiers: &'a Verifiers,
    pub(crate) binding: Binding<'a>,
    /// The superuser's password file, if the client is the cluster's owner.
    pub(crate) password_file: Option<&'a Path>,
    pub(crate) deadline: Deadline,
    /// Messages for the client. They are sent together, when it has to reply or the login ends.
    pub(crate) output: Vec<u8>,
}

impl Login<'_> {
    /// Runs the login from the server's first authentication `request`. The caller sends the
    /// remaining `output`, whatever the result.
    pub(crate) fn run(&mut self, request: Message) -> Result<(), StartupError> {
        let password_file = self.password_file.filter(|_| self.packet.user() == USER.as_bytes());
        let (next, proof) = if is_scram(&request)
            && (matches!(self.binding, Binding::Endpoint(_)) || password_file.is_some())
        {
            self.scram()?
        } else {
            (request, None)
        };
        match (self.relay(next), password_file.zip(proof)) {
            (Err(StartupError::Rejected(error)), Some((file, proof)))
                if error.sqlstate() == INVALID_PASSWORD =>
            {
                // The user ID is not enough: every process of that user could connect here,
                // including one in a container that shares the network but not the files.
                let password = quorate_runtime::user_file::read_password(file).ok();
                let verifier =
                    password.and_then(|it| proof.verifier_of(&it)).filter(|it| proof.matches(it));
                self.queue(&proof.server_final(&verifier.ok_or(StartupError::Rejected(error))?))?;
                self.admit_owner()?;
            }
            (result, _) => result?,
        }
        // A new session is idle.
        Ok(self.queue(&Message::new(b'Z', &[b"I"]))?)
    }

    fn queue(&mut self, message: &Message) -> io::Result<()> {
        self.output.extend(message.encode());
        if self.output.len() > MESSAGE_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.client.send(&mem::take(&mut self.output))
    }

    /// Returns the server's next message. Notices are passed on.
    fn next(&mut self) -> io::Result<Message> {
        loop {
            let message = ClientWait::new(self.client, self.deadline).message(&mut self.server)?;
            if message.kind != b'N' {
                return Ok(message);
            }
            self.queue(&message)?;
        }
    }

    /// Sends `challenge` and returns the client's reply, or `None` if the server acts first.
    fn ask(&mut self, challenge: &Message) -> io::Result<Option<Message>> {
        self.queue(challenge)?;
        self.flush()?;
        while self.server.input.is_empty() && self.server.check_open().is_ok() {
            if let Some(reply) = Message::take(&mut self.client.input)? {
                return Ok(Some(reply));
            }
            self.client.check_open()?;
            stream::wait([self.client, &mut self.server], self.deadline.left()?)?;
        }
        Ok(None)
    }

    /// Sends `message` to the server, and returns its next one.
    fn reply(&mut self, message: Option<Message>) -> io::Result<Message> {
        if let Some(message) = message {
            // If the server has closed the connection, its last message says why.
            let _ = self.server.send(&message.encode());
        }
        self.next()
    }

    /// Passes messages on unchanged, from `message` until `ReadyForQuery`, which is not queued.
    fn relay(&mut self, mut message: Message) -> Result<(), StartupError> {
        loop {
            if message.is_challenge() {
                let reply = self.ask(&message)?;
                message = self.reply(reply)?;
                continue;
            }
            match message.kind {
                b'E' => return Err(StartupError::Rejected(message)),
                b'Z' => return Ok(()),
                _ => {}
            }
            self.queue(&message)?;
            message = self.next()?;
        }
    }

    /// Runs a SCRAM exchange. Returns the message to continue with, and the client's proof.
    fn scram(&mut self) -> Result<(Message, Option<Proof>), StartupError> {
        let binding = match self.binding {
            Binding::Endpoint(data) => data,
            Binding::Server => None,
        };
        let Some(initial) = self.ask(&scram::offer(binding.is_some()))? else {
            return Ok((self.next()?, None));
        };
        let mut initial = InitialResponse::parse(&initial)?;
        if initial.data.is_none() {
            let reply = self.ask(&Message::authentication(SASL_CONTINUE, &[]))?;
            let Some(reply) = reply else { return Ok((self.next()?, None)) };
            initial.data = Some(reply.body);
        }
        let (exchange, first) = Exchange::begin(initial, binding)?;
        let challenge = self.reply(Some(first))?;
        let Some(server_first) = challenge.data_of(SASL_CONTINUE) else {
            return Ok((challenge, None));
        };
        let Some(response) = self.ask(&challenge)? else { return Ok((self.next()?, None)) };
        let proof = exchange.finish(server_first, &response)?;
        if !proof.is_translated {
            return Ok((self.reply(Some(response))?, Some(proof)));
        }
        // A wrong password and an unknown role take the same path, and the server rejects both.
        let verifier = self.matching_verifier(&proof)?;
        let verdict = self.reply(Some(proof.translate(verifier.as_ref())))?;
        if verdict.data_of(SASL_FINAL).is_none() {
            return Ok((verdict, None));
        }
        Ok((proof.server_final(&verifier.ok_or(io::Error::from(ErrorKind::InvalidData))?), None))
    }

    /// Returns the role's verifier if `proof` matches it.
    fn matching_verifier(&mut self, proof: &Proof) -> Result<Option<Verifier>, Refusal> {
        let matches = |verifier: &Verifier| proof.matches(verifier);
        let mut wait = ClientWait::new(self.client, Deadline::after(LOOKUP_TIMEOUT));
        self.verifiers.find(self.address, self.packet.user(), matches, &mut wait).map_err(|_| {
            let message = "cannot check the password: the server did not answer the proxy. Hint: \
                connect again";
            Refusal::new("57P03", message)
        })
    }

    /// Gives the owner a session of the superuser, whose password is no longer that of the file.
    /// The restore of a `pg_dumpall` changes it, and then connects to each database.
    fn admit_owner(&mut self) -> Result<(), StartupError> {
        self.server = Stream::connect(&quorate_postgres::socket(&self.address.sockets))?;
        self.server.send(&self.packet.with_user(ROLE).encode())?;
        let first = self.next()?;
        self.relay(first)?;
        let mut message =
            self.reply(Some(Message::query(&format!("set session authorization {USER}"))))?;
        let warning = format!(
            "the password of `{USER}` is not the one in postgres.password. Hint: write it to that \
             file, or reset it with `quorate pg password --dir DIR`"
        );
        self.queue(&Message::report(b'N', "WARNING", "01000", &warning))?;
        while message.kind != b'Z' {
            match message.kind {
                b'E' => return Err(StartupError::Rejected(message)),
                b'S' => self.queue(&message)?,
                _ => {}
            }
            message = self.next()?;
        }
        Ok(())
    }
}
