//! Explains the steps of a segment.

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::Incarnation;
use quorate_core::image::SegmentImage;
use quorate_core::message::{SealAnswer, ToWriter};
use quorate_core::record::Record;
use quorate_core::rules::Rules;
use quorate_core::segment::Segment;

use crate::evaluate::{Argument, Result, View, Violation, same};
use crate::inbox::{anchor, response_fields};
use crate::program::{Part, variable};
use crate::state::Table;
use crate::term::Value;
use crate::universe::{Universe, lsn, number};
use crate::writer::Shared;

/// No action of a segment reads another segment, so each takes this name for itself.
const OWN: Value = 0;

/// The states from which a segment's pending writes adopt a history. One sync or restart can pass
/// through several.
#[derive(Debug, Default)]
pub struct Stopovers(Vec<(VolumeEpoch, SegmentImage)>);

impl Stopovers {
    /// Returns those ahead of `segment`.
    pub fn of<R: Rules>(rules: R, segment: &Segment<R>) -> Self {
        let mut found = Vec::new();
        if segment.pending().skip(1).any(|(_, write, _)| write.history.is_some()) {
            let mut image = segment.durable().clone();
            for (_, write, _) in segment.pending() {
                let next = write.history.as_ref().map(|history| history.epoch());
                let next = next.filter(|next| *next > image.history().epoch());
                found.extend(next.map(|next| (next, image.clone())));
                let _ = image.apply_under(rules, write);
            }
        }
        Self(found)
    }

    /// Returns the states on the way to `image`, and then that one.
    pub fn up_to<'a>(&'a self, image: &'a SegmentImage) -> impl Iterator<Item = &'a SegmentImage> {
        let passed = self.0.iter().filter(|(next, _)| *next <= image.history().epoch());
        passed.map(|(_, passed)| passed).chain([image])
    }
}

/// The proof's variables of one segment.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct SegmentState {
    incarnation: Incarnation,
    table: Table,
}

impl SegmentState {
    /// Takes the actions that lead through `images`, and those that send the messages. A record
    /// that `is_staged` is in the page store instead of the image. Unless the disk `has_fault`, the
    /// segment may lose nothing.
    pub fn step<'a>(
        &mut self,
        (universe, shared): (&Universe, &Shared),
        images: impl Iterator<Item = &'a SegmentImage>,
        is_staged: &dyn Fn(&Record) -> bool,
        sent: &[ToWriter],
        has_fault: bool,
    ) -> Result {
        let mut images = images.peekable();
        while let Some(image) = images.next() {
            if image.incarnation() > self.incarnation {
                *self = Self { incarnation: image.incarnation(), table: Table::default() };
            }
            same("adopt", "the incarnation", self.incarnation, image.incarnation())?;
            let group = image.group().get().into();
            let mut step = Step { universe, shared, table: &mut self.table, image, group };
            step.reach(is_staged, has_fault)?;
            if images.peek().is_none() {
                sent.iter().try_for_each(|message| step.send(message))?;
            }
        }
        Ok(())
    }
}

struct Step<'a> {
    universe: &'a Universe,
    shared: &'a Shared,
    table: &'a mut Table,
    image: &'a SegmentImage,
    group: Value,
}

impl Step<'_> {
    fn view(&self) -> View<'_> {
        let Self { universe, shared, table, .. } = self;
        View { universe, shared, segment: Some(table), messages: &Table::Initial }
    }

    fn own(&self, variable: usize) -> Value {
        self.view().get(variable, &[self.group, OWN])
    }

    fn has(&self, lsn: Value) -> bool {
        self.view().holds(variable!("Segment.log"), &[self.group, OWN, lsn])
    }

    fn take<const N: usize>(&mut self, action: &str, arguments: [Value; N]) -> Result {
        self.view().take(action, &arguments.map(Argument::One))?.apply(Part::Segment, self.table);
        Ok(())
    }

    /// Returns the history, the membership number and the SCL that the proof has.
    fn progress(&self) -> [Value; 3] {
        [variable!("Segment.history"), variable!("Segment.number"), variable!("Segment.scl")]
            .map(|variable| self.own(variable))
    }

    fn reach(&mut self, is_staged: &dyn Fn(&Record) -> bool, has_fault: bool) -> Result {
        let (image, group) = (self.image, self.group);
        let epoch = self.universe.epoch(image.history().epoch());
        let wanted = [epoch, image.membership().epoch().number.into(), lsn(image.scl().lsn())];
        self.damage(wanted, has_fault)?;
        self.adopt(epoch, wanted[1])?;
        let promised = self.universe.epoch(image.promised());
        if promised != self.own(variable!("Segment.promised")) {
            self.take("promise", [promised, group, OWN])?;
        }
        self.store(epoch)?;
        self.view().check("store", variable!("Segment.scl"), &[group, OWN], wanted[2])?;
        let vdl = lsn(image.vdl().lsn());
        if vdl != self.own(variable!("Segment.vdl")) {
            let has = |epoch: &_| self.view().holds(variable!("Writer.announced"), &[*epoch, vdl]);
            let announcer = (1..=number(self.universe.epochs.len())).find(has).unwrap_or(epoch);
            self.take("learn_vdl", [group, OWN, announcer, vdl])?;
        }
        self.collect(is_staged)?;
        if image.floor().is_none() && self.own(variable!("Segment.damaged")) != 0 {
            self.take("repair", [group, OWN])?;
        }
        Ok(())
    }

    fn damage(&mut self, wanted: [Value; 3], has_fault: bool) -> Result {
        let own = self.progress();
        let mark = self.image.floor().map(|floor| {
            let history = self.universe.epoch(floor.membership.volume);
            [history, floor.membership.number.into(), lsn(floor.scl)]
        });
        let known = (self.own(variable!("Segment.damaged")) != 0).then(|| {
            [
                self.own(variable!("Segment.mark_history")),
                self.own(variable!("Segment.mark_number")),
                self.own(variable!("Segment.mark_scl")),
            ]
        });
        let has_less = wanted < own || lsn(self.image.base()) < self.own(variable!("Segment.base"));
        if has_less || (mark.is_some() && mark != known) {
            if !has_fault {
                return Err(Violation("action damage needs a fault, and none was injected".into()));
            }
            // Without a mark, what is left must have sufficed for the repair.
            let [history, number, scl] = mark.unwrap_or(own);
            self.take("damage", [self.group, OWN, history, number, scl])?;
        }
        Ok(())
    }

    fn adopt(&mut self, epoch: Value, number: Value) -> Result {
        let [history, own_number, _] = self.progress();
        if (history, own_number) != (epoch, number) {
            let is_stale = history < self.view().get(variable!("Writer.cut"), &[epoch]);
            let limit = if is_stale { self.own(variable!("Segment.base")) } else { Value::MAX };
            let stays = |lsn| self.has(lsn) && lsn <= limit && self.view().keeps(epoch, lsn);
            self.take("adopt", [epoch, number, self.group, OWN, self.chain_end(0, stays)])?;
        }
        let (history, membership) = (self.image.history(), self.image.membership());
        same("adopt", "the history", self.shared.histories.get(&epoch), Some(history))?;
        self.view().check_membership("adopt", [epoch, self.group, number], membership)
    }

    fn chain_end(&self, mut end: Value, is_present: impl Fn(Value) -> bool) -> Value {
        for (next, record) in self.shared.records.range(end + 1..) {
            if is_present(*next) {
                if lsn(record.prev_group) != end {
                    break;
                }
                end = *next;
            }
        }
        end
    }

    fn store(&mut self, epoch: Value) -> Result {
        let Self { shared, image, group, .. } = *self;
        let mut new = Vec::new();
        for (&lsn, record) in shared.records.range(self.own(variable!("Segment.base")) + 1..) {
            if record.lsn <= image.base() {
                // A base stands for all records up to it.
                let is_live = record.group == image.group() && self.view().keeps(epoch, lsn);
                new.extend((is_live && !self.has(lsn)).then_some(lsn));
            } else if self.has(lsn) && !image.holds(record.lsn) {
                self.take("shed", [group, OWN, lsn])?;
            }
        }
        for record in image.records().iter() {
            if shared.records.get(&lsn(record.lsn)) != Some(record) {
                let action = format!("action store(lsn {})", record.lsn);
                return Err(Violation(format!("{action} stores another record than the core has")));
            }
            new.extend(Some(lsn(record.lsn)).filter(|lsn| !self.has(*lsn)));
        }
        for lsn in new {
            let scl = self.own(variable!("Segment.scl"));
            let scl = self.chain_end(scl, |other| other == lsn || self.has(other));
            self.take("store", [group, OWN, lsn, scl])?;
        }
        Ok(())
    }

    fn collect(&mut self, is_staged: &dyn Fn(&Record) -> bool) -> Result {
        let base = lsn(self.image.base());
        if base != self.own(variable!("Segment.base")) {
            self.take("collect", [self.group, OWN, base])?;
        }
        for (&lsn, record) in self.shared.records.range(..=base) {
            let key = [self.group, OWN, lsn];
            if !self.view().holds(variable!("Segment.discarded"), &key) && self.has(lsn) {
                let is_held = self.image.holds(record.lsn) || is_staged(record);
                same("collect", "a needed version", Some(lsn), is_held.then_some(lsn))?;
            }
        }
        Ok(())
    }

    fn send(&self, message: &ToWriter) -> Result {
        if let ToWriter::Sealed { epoch, answer } = message {
            return self.respond(self.universe.epoch(*epoch), answer);
        }
        let ToWriter::Ack { epoch, incarnation, number, scl } = *message else { return Ok(()) };
        let key = [self.universe.epoch(epoch), self.group, OWN];
        let mut sent = Table::default();
        self.view().take("acknowledge", &key.map(Argument::One))?.apply(Part::Messages, &mut sent);
        let view = View { messages: &sent, ..self.view() };
        // One of several writes that became durable together acknowledges less.
        for (variable, core) in
            [(variable!("Acked.scl"), lsn(scl.lsn())), (variable!("Acked.number"), number.into())]
        {
            view.check("acknowledge", variable, &key, core.max(view.get(variable, &key)))?;
        }
        same("acknowledge", "the incarnation", self.image.incarnation(), incarnation)
    }

    fn respond(&self, epoch: Value, answer: &SealAnswer) -> Result {
        // No guard reads a response that arrives after the decision.
        if self.view().holds(variable!("Writer.sealed"), &[epoch]) {
            return Ok(());
        }
        let (group, anchor, mut sent) = (self.group, anchor(answer), Table::default());
        let arguments = [epoch, group, OWN, anchor].map(Argument::One);
        self.view().take("respond", &arguments)?.apply(Part::Messages, &mut sent);
        let view = View { messages: &sent, ..self.view() };
        for (variable, core) in response_fields(self.universe, answer) {
            view.check("respond", variable, &[epoch, group, OWN], core)?;
        }
        let has = |lsn| view.holds(variable!("Response.log"), &[epoch, group, OWN, lsn]);
        let listed = self.shared.records.range(anchor..).filter(|(lsn, _)| has(**lsn));
        let listed: Vec<Record> = listed.map(|(_, record)| *record).collect();
        same("respond", "Response.log", &listed, &answer.records)?;
        same("respond", "the incarnation", self.image.incarnation(), answer.incarnation)
    }
}
