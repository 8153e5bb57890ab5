//! A session between two writers, over a link that delays its messages.

use std::collections::VecDeque;

use quorate_core::global::{
    Admission, Batch, Handover, Offer, Plan, Point, Progress, Sender, Term,
};
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::rules::Selected;
use quorate_wire::consistency::Consistency;

use super::oracle::Oracle;
use super::site::Site;
use super::writer::{Images, Reads, Writer, region_id};

/// A copy reads this many pages every so many ticks, so that faults often interrupt it.
const COPY_PAGES: usize = 2;
const COPY_TICKS: u64 = 10;

/// The most pages that are joined into one batch.
const BATCH_PAGES_MAX: usize = 16;

enum Message {
    Offer(Offer),
    Batch(Batch<Vec<u8>>),
    Handover(Handover),
}

pub(super) struct Session {
    pub(super) from: usize,
    pub(super) to: usize,
    rules: Selected,
    term: Term,
    delay: u64,
    /// The number of the sending writer. What it has sent still arrives after it is gone.
    source: Option<u64>,
    sender: Sender<Vec<u8>, Selected>,
    copying: Reads,
    /// The messages on their way to the target, each with its time of arrival.
    messages: VecDeque<(u64, Message)>,
    /// The target's plan and changes on their way back.
    plan: Option<(u64, Plan, Vec<PageId>)>,
    /// The numbers of the receiving writer and of this session there, once it follows.
    target: Option<(u64, u64)>,
    is_handed_over: bool,
    stalled_until: Option<u64>,
}

impl Session {
    /// Starts a session if `writer` has a term.
    pub(super) fn start(
        rules: Selected,
        writer: &Writer,
        to: usize,
        (now, delay): (u64, u64),
    ) -> Option<Self> {
        let offer = writer.region()?.offer(writer.vdl())?;
        Some(Self {
            from: writer.index,
            to,
            rules,
            term: offer.term(),
            delay,
            source: Some(writer.number),
            sender: Sender::new(rules, writer.vdl()),
            copying: Reads::default(),
            messages: [(now + delay, Message::Offer(offer))].into(),
            plan: None,
            target: None,
            is_handed_over: false,
            stalled_until: None,
        })
    }

    pub(super) fn is_sending(&self, from: usize, to: usize) -> bool {
        (self.from, self.to) == (from, to) && self.source.is_some()
    }

    /// Sends no batch until the tick `until`, at which the queue overflows.
    pub(super) fn stall(&mut self, until: u64) {
        self.stalled_until = Some(until);
    }

    /// Takes a write of any `writer` that has become durable.
    pub(super) fn push(&mut self, writer: &Writer, cpl: Lsn, images: &Images) {
        if (writer.index, Some(writer.number)) == (self.from, self.source) {
            self.sender.push(cpl, images.clone());
        }
    }

    /// Returns whether the session continues.
    pub(super) fn tick(&mut self, now: u64, sites: &mut [Site], oracle: &mut Oracle) -> bool {
        if sites.get(self.from).and_then(|site| self.send(now, site)).is_none() {
            self.source = None;
        }
        let is_followed = sites.get_mut(self.to).and_then(|site| self.receive(now, site, oracle));
        is_followed.is_some() && (self.source.is_some() || !self.messages.is_empty())
    }

    /// Returns `None` once the source has ended the session.
    fn send(&mut self, now: u64, site: &Site) -> Option<()> {
        let is_own = |it: &&Writer| Some(it.number) == self.source && it.term() == Some(self.term);
        let (writer, due) = (site.open_writer().filter(is_own)?, now + self.delay);
        if let Some((_, plan, mut pages)) = self.plan.take_if(|(arrival, ..)| *arrival <= now) {
            pages.extend(site.changes(plan.source, |it| plan.needs_of_source(self.rules, it))?);
            self.sender.begin(pages);
        }
        if let Some(versions) = self.copying.poll() {
            for version in versions.ok()? {
                self.sender.copy(version.page, version.bytes, version.read_point.lsn());
            }
            if now.is_multiple_of(COPY_TICKS) {
                let pages: Vec<PageId> = self.sender.missing().iter().take(COPY_PAGES).collect();
                self.copying = writer.read(&pages, Consistency::Snapshot);
            }
        }
        if self.stalled_until.take_if(|until| *until <= now).is_some() {
            self.sender.shed();
        }
        // A link that is full lets the queue grow.
        while self.stalled_until.is_none()
            && self.messages.len() as u64 <= self.delay / 4
            && let Some(batch) = self.sender.pop(BATCH_PAGES_MAX)
        {
            self.messages.push_back((due, Message::Batch(batch)));
        }
        let handover = writer.region()?.handover().filter(|it| it.to == region_id(self.to));
        // It is sent early too, and the successor must wait for the writes.
        if let Some(handover) = handover.filter(|_| !self.is_handed_over || now.is_multiple_of(100))
        {
            self.messages.push_back((due, Message::Handover(handover)));
            self.is_handed_over = true;
        }
        Some(())
    }

    /// Returns `None` once the target has ended the session.
    fn receive(&mut self, now: u64, site: &mut Site, oracle: &mut Oracle) -> Option<()> {
        let is_own =
            |it: &&mut Writer| self.target.is_none_or(|own| own == (it.number, it.session));
        let writer = site.writer.as_mut().filter(is_own)?;
        let vdl = writer.vdl();
        let Some(region) = writer.idle_region() else { return Some(()) };
        // The region reports its position.
        let position = region.position().map(|anchor| anchor.point);
        position
            .filter(|it| it.term == self.term)
            .into_iter()
            .for_each(|it| oracle.owe(self.to, it));
        let Some((_, message)) = self.messages.pop_front_if(|(arrival, _)| *arrival <= now) else {
            return Some(());
        };
        match message {
            Message::Offer(offer) if region.admit(&offer).ok()? == Admission::StepDown => {
                let state = region.step_down(&offer, vdl).ok()?;
                // Its commits in flight are never acknowledged.
                writer.store(Vec::new(), &state);
                self.messages.push_front((now, Message::Offer(offer)));
            }
            Message::Offer(offer) => {
                let plan = region.follow(&offer, vdl).ok()?;
                writer.session += 1;
                self.target = Some((writer.number, writer.session));
                let changed =
                    site.changes(plan.target, |it| plan.needs_of_target(self.rules, it))?;
                self.plan = Some((now + self.delay, plan, changed));
            }
            Message::Batch(Batch { pages, progress }) => {
                let state = region.apply(progress).ok()?;
                if matches!(progress, Progress::At(_))
                    && position.is_none_or(|it| it.term != self.term)
                {
                    oracle.release(self.to);
                }
                writer.store(pages.into_iter().collect(), &state);
            }
            Message::Handover(handover) => {
                let Ok(state) = region.take_over(handover) else { return Some(()) };
                oracle.owe(self.to, Point { term: self.term, lsn: handover.lsn });
                writer.store(Vec::new(), &state);
                return None;
            }
        }
        Some(())
    }
}
