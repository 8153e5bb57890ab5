//! Questions between regions, and the process that answers them and admits an offer.

use std::os::unix::net::UnixStream;

use quorate_core::global::{Offer, RegionRefusal};
use quorate_core::id::RegionId;
use quorate_core::lsn::Lsn;
use quorate_decisions::SOUND;
use quorate_decisions::offers::{Mandate, OfferVerdict, judge};
use quorate_fs::layout::SUPERBLOCK;
use quorate_volume::volume::VolumeError;
use quorate_wire::consistency::Consistency;

use crate::link::{self, Message, UNEXPECTED};
use crate::region::Current;
use crate::{LocalRegion, RegionError, Result};

/// The process of a region that receives connections.
pub trait RegionHost {
    /// Answers a question that another region has sent with [`ask`].
    fn answer(&self, question: &str) -> String;

    /// Returns whether `region` has shown that it was promoted after this one's primary.
    fn is_overruled_by(&self, region: RegionId) -> bool;

    /// Saves the volume's state at `lsn` outside the volume.
    fn save(&self, lsn: Lsn) -> Result<(), String>;
}

/// Sends one question in place of a session.
pub fn ask(stream: UnixStream, question: String) -> Result<String> {
    let (mut reader, writer) = link::open(stream)?;
    writer.send(&Message::Notice(question))?;
    let Message::Notice(answer) = reader.message()? else { return Err(UNEXPECTED) };
    Ok(answer)
}

impl LocalRegion {
    /// Locks the region in a state that `offer` may replace.
    pub(crate) fn lock_for(
        &self,
        offer: &Offer,
        host: &dyn RegionHost,
    ) -> Result<parking_lot::MutexGuard<'_, Current>> {
        let is_overruled = host.is_overruled_by(offer.lineage.region);
        let mut saved = None;
        loop {
            let mut current = self.current.lock();
            let mandate = Mandate { is_failover: current.time.is_some(), is_overruled };
            let lsn = match judge(SOUND, &current.machine, mandate, offer) {
                OfferVerdict::SaveFirst(lsn) if saved != Some(lsn) => lsn,
                OfferVerdict::Accept | OfferVerdict::SaveFirst(_) => return Ok(current),
                OfferVerdict::Contest => return Err(RegionRefusal::Conflict.into()),
                OfferVerdict::Foreign => return Err(RegionRefusal::OtherDatabase.into()),
            };
            current.machine.admit(offer)?;
            // The old primary must add nothing, and a promotion must not wait for the upload.
            current.session += 1;
            drop(current);
            match self.storage.read(&[SUPERBLOCK], Consistency::At(lsn)) {
                // A long copy from an earlier primary has outlasted the hold on that state.
                Err(RegionError::Volume(VolumeError::Point(_))) => {}
                read => read.and_then(|_| host.save(lsn).map_err(RegionError::Unsaved))?,
            }
            saved = Some(lsn);
        }
    }
}
