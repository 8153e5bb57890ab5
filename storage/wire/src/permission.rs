//! Authorization: the single place that decides which role may send which message.
//!
//! A certificate names a volume and a role, and [`judge`] checks every incoming frame against them
//! before it is handled. `quorate_runtime::connection::Connection` does so in both directions, so a
//! client cannot pose as a writer, and a server cannot pose as a segment.

use quorate_core::message::{ToReader, ToSegment};

use crate::identity::{CertifiedRole, Denied, Identity, PeerIdentity};
use crate::wire::client::{ClientRequest, Question};
use crate::wire::scrub::Scrub;
use crate::wire::{Envelope, Hello, Role};

/// Checks whether `speaker` may send `envelope` to this process.
///
/// # Errors
/// [`Denied`] if it may not. The message must then be ignored entirely.
pub fn judge(speaker: PeerIdentity, envelope: &Envelope) -> Result<(), Denied> {
    match speaker {
        PeerIdentity::Anybody => Ok(()),
        PeerIdentity::Unknown => Err(Denied::Unknown),
        PeerIdentity::Certified { own, identity: Identity { volume, role } } => {
            // A refused peer must learn the reason, even from a process of another volume.
            if volume != own && !matches!(envelope, Envelope::Refused(_)) {
                Err(Denied::Volume { volume })
            } else if roles(envelope).contains(&role) {
                Ok(())
            } else {
                Err(Denied::Role { role })
            }
        }
    }
}

/// Returns the roles that may send `envelope`. Unlisted roles are denied, and a new kind of message
/// does not compile until it is listed here.
const fn roles(envelope: &Envelope) -> &'static [CertifiedRole] {
    use CertifiedRole::{Node, Operator, Reader, Writer};
    match envelope {
        // The role claimed in the handshake must match the certificate.
        Envelope::Hello(Hello { role, .. }) => match role {
            Role::Client | Role::Observer => &[Operator],
            Role::Reader { .. } => &[Reader],
            Role::Segment { .. } => &[Node],
            Role::Writer { .. } => &[Writer],
        },
        // Every role sends heartbeats.
        Envelope::StatusRequest => &[Node, Operator, Reader, Writer],
        Envelope::ToSegment(message) => match message {
            ToSegment::Append(_)
            | ToSegment::Confirm(_)
            | ToSegment::Install(_)
            | ToSegment::Locate(_)
            | ToSegment::Seal(_) => &[Writer],
            ToSegment::Behind { .. } => &[Node],
            // A writer carries the gossip of segments that cannot reach each other.
            ToSegment::Pulled(_) => &[Node, Writer],
            // A backup pulls to learn which pages have changed. It could read them anyway.
            ToSegment::Pull(_) => &[Node, Reader, Writer],
            ToSegment::Read(_) => &[Reader, Writer],
        },
        Envelope::FromClient(ClientRequest { question, .. }) => match question {
            Question::Backtrack { .. }
            | Question::Keeps { .. }
            | Question::Members
            | Question::Pin
            | Question::PinAt { .. }
            | Question::Read { .. }
            | Question::Status
            | Question::Step { .. }
            | Question::Write { .. } => &[Operator],
        },
        Envelope::FromReader(_) => &[Reader],
        Envelope::Scrub(Scrub::Begin) => &[Operator],
        Envelope::Scrub(
            Scrub::Copy(_) | Scrub::Discarded(_) | Scrub::Lacking(_) | Scrub::Wanted(_),
        ) => &[Node],
        Envelope::Seats(_) => &[Node, Writer],
        // Responses from the accepting side.
        Envelope::Refused(_) => &[Node, Reader, Writer],
        Envelope::ToWriter(_) | Envelope::Welcome(_) => &[Node],
        // A writer sends its record of the members. Without a welcome, it is not a segment.
        Envelope::Status(_) => &[Node, Writer],
        Envelope::ClientWelcome(_) | Envelope::ToClient(_) => &[Reader, Writer],
        Envelope::ToReader(message) => match message {
            ToReader::Read { .. } | ToReader::Refused { .. } => &[Node],
            ToReader::Redo(_) | ToReader::Standing { .. } | ToReader::Start(_) => &[Writer],
        },
    }
}
