//! Asks the storage nodes which pages have changed since an LSN.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::changes::ChangeScan;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, ReaderId};
use quorate_core::lsn::Lsn;
use quorate_core::message::{Pull, Pulled, ToSegment};
use quorate_core::record::Record;
use quorate_core::rules::Sound;
use quorate_core::truncation::History;
use quorate_runtime::connection::Connection;
use quorate_runtime::env::real::random;
use quorate_runtime::tls::Access;
use quorate_wire::identity::CertifiedRole;
use quorate_wire::wire::members::{GroupMembers, MemberView, VolumeMembers};
use quorate_wire::wire::{self, Envelope, Hello, Role};

use crate::status::{Blocking, StatusError};
use crate::volume::snapshot_reader::needed;

/// The timeout for one response, which may carry a whole batch of pages.
const TIMEOUT: Duration = Duration::from_secs(10);

/// No segment of a group could complete a scan.
#[derive(Debug, thiserror::Error)]
#[error("no storage node lists the changed pages of {group}: {cause}")]
pub struct ScanError {
    group: PgId,
    cause: String,
}

/// The log of an open volume, as its storage nodes hold it.
#[derive(Debug)]
pub struct VolumeLog<'a> {
    /// The access to the nodes. The page readers' certificate is used.
    pub access: &'a Access,
    /// The epoch of the active writer.
    pub epoch: VolumeEpoch,
    /// The members, as that writer has reported them.
    pub members: &'a VolumeMembers,
}

impl VolumeLog<'_> {
    /// Returns the history of the epoch.
    ///
    /// # Errors
    /// [`ScanError`] if no segment of the first group has it.
    pub fn history(&self) -> Result<History, ScanError> {
        let mut history = History::new();
        if let Some(group) = self.members.groups.first() {
            let end = Lsn::new(u64::MAX);
            self.run(group, (end, end), &mut |pulled, _| history.clone_from(&pulled.history))?;
        }
        Ok(history)
    }

    /// Passes to `found` a record of every page that changed above `after`, up to the point
    /// `durable`. That point must have been durable when the members were reported.
    ///
    /// # Errors
    /// [`ScanError`] if a group has no reachable and complete segment.
    pub fn changes(
        &self,
        after: Lsn,
        durable: Lsn,
        found: &mut dyn FnMut(&Record),
    ) -> Result<(), ScanError> {
        self.members.groups.iter().try_for_each(|group| {
            let range = (after, needed(group, durable));
            self.run(group, range, &mut |_, records| records.iter().for_each(&mut *found))
        })
    }

    fn run(
        &self,
        group: &GroupMembers,
        (after, needed): (Lsn, Lsn),
        take: &mut dyn FnMut(&Pulled, &[Record]),
    ) -> Result<(), ScanError> {
        let mut scan = ChangeScan::new(Sound, group.group, self.epoch, after, needed);
        let mut members: Vec<&MemberView> = group.members.iter().filter(|it| it.is_up).collect();
        members.sort_by_key(|member| std::cmp::Reverse(member.scl));
        let mut cause = "none is connected".to_string();
        for member in members {
            let outcome = self.connect(group.group, member).and_then(|mut connection| {
                while let Some(request) = scan.request() {
                    let pulled = pull(&mut connection, request)?;
                    take(&pulled, scan.receive(&pulled).map_err(|_| StatusError::Unexpected)?);
                }
                Ok(())
            });
            match outcome {
                Ok(()) => return Ok(()),
                Err(StatusError::Unexpected) => cause = "they have not caught up".into(),
                Err(error) => cause = error.to_string(),
            }
        }
        Err(ScanError { group: group.group, cause })
    }

    fn connect(
        &self,
        group: PgId,
        member: &MemberView,
    ) -> Result<Connection<Blocking>, StatusError> {
        let address = member.address.ok_or(StatusError::Unexpected)?;
        let transport = self.access.transport.of(CertifiedRole::Reader);
        let mut connection = Connection::new(Blocking::connect(address, &transport, TIMEOUT)?);
        let role = Role::Reader { reader: ReaderId::new(random()?) };
        let hello = Hello { volume: self.access.volume, group, position: member.position, role };
        ask(&mut connection, &Envelope::Hello(hello))?;
        Ok(connection)
    }
}

fn pull(connection: &mut Connection<Blocking>, request: Pull) -> Result<Pulled, StatusError> {
    let response = ask(connection, &Envelope::ToSegment(ToSegment::Pull(request)))?;
    let Envelope::ToSegment(ToSegment::Pulled(pulled)) = response else {
        return Err(StatusError::Unexpected);
    };
    Ok(pulled)
}

fn ask(connection: &mut Connection<Blocking>, request: &Envelope) -> Result<Envelope, StatusError> {
    connection.send(Arc::new(wire::encode(request, &[])?));
    connection.ready(true, true);
    connection.flush()?;
    let response = connection.receive()?.ok_or(StatusError::TimedOut)?.envelope;
    if let Envelope::Refused(refusal) = response {
        return Err(StatusError::Refused(refusal));
    }
    Ok(response)
}
