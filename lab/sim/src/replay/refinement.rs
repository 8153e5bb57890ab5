//! Checks that each step of a simulated run is a sequence of the proof's actions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::SegmentId;
use quorate_core::message::ToSegment;
use quorate_core::rules::Rules;
use quorate_core::segment::Segment;
use quorate_refinement::{
    Inbox, Received, SegmentState, Shared, Stopovers, Universe, WriterOutput,
};
use quorate_runtime::recording::{Entry, Input, Line, Name};

use super::staged::StagedRecords;

/// Half of a step of the writer of an epoch. A recording has only the steps of segments.
#[derive(Debug)]
pub(crate) enum WriterEvent {
    Input(VolumeEpoch, Box<Received>),
    Output(VolumeEpoch, WriterOutput),
}

/// Checks a run of one volume. Each of the `events` comes after the given number of `lines`.
pub(crate) fn check<R: Rules>(
    rules: R,
    lines: &[Line],
    events: &[(usize, WriterEvent)],
) -> Result<(), String> {
    let universe = universe(lines, events).ok_or("no segment has started")?;
    let shared = Shared::new(&universe).map_err(|violation| violation.to_string())?;
    let (machines, segments, writers) = Default::default();
    let mut run = Run { rules, universe, shared, machines, segments, writers };
    let mut events = events.iter().peekable();
    for (index, line) in lines.iter().enumerate() {
        while let Some((_, event)) = events.next_if(|(after, _)| *after <= index) {
            run.writer(event)?;
        }
        run.segment(&line.entry).map_err(|why| format!("{why}, at recorded entry {index}"))?;
    }
    events.try_for_each(|(_, event)| run.writer(event))
}

fn universe(lines: &[Line], events: &[(usize, WriterEvent)]) -> Option<Universe> {
    let (mut epochs, mut disks, mut geometry) = (BTreeSet::new(), BTreeSet::new(), None);
    for Line { entry, .. } in lines {
        if let Entry::Started(start) = entry {
            geometry = Some(start.state.geometry);
            disks.insert(start.name().1);
        } else if let Entry::Stepped { input: Input::Receive(_, message), .. } = entry
            && let ToSegment::Seal(seal) = **message
        {
            epochs.insert(seal.epoch);
        }
    }
    for (_, event) in events {
        let WriterEvent::Output(_, output) = event else { continue };
        for known in output.memberships() {
            let disk = |position| SegmentId { position, incarnation: known.incarnation(position) };
            disks.extend(known.everyone().iter().map(disk));
        }
    }
    Some(Universe::new(geometry?, epochs, disks.into_iter().collect()))
}

struct Run<'a, R: Rules> {
    rules: R,
    universe: Universe,
    shared: Shared,
    machines: BTreeMap<Name, Segment<R>>,
    segments: BTreeMap<Name, (SegmentState, StagedRecords)>,
    /// Each with its last output.
    writers: BTreeMap<VolumeEpoch, (Inbox, Option<&'a WriterOutput>)>,
}

impl<'a, R: Rules> Run<'a, R> {
    fn writer(&mut self, event: &'a WriterEvent) -> Result<(), String> {
        let (WriterEvent::Input(epoch, _) | WriterEvent::Output(epoch, _)) = event;
        let (inbox, last) = self.writers.entry(*epoch).or_default();
        match event {
            WriterEvent::Input(_, received) => inbox.receive(received),
            WriterEvent::Output(_, output) if last.replace(output) != Some(output) => {
                let checked = self.shared.step(&self.universe, inbox, output);
                checked.map_err(|why| format!("refinement: the writer of {epoch}: {why}"))?;
            }
            WriterEvent::Output(..) => {}
        }
        Ok(())
    }

    fn segment(&mut self, entry: &Entry) -> Result<(), String> {
        let (name, sent) = match entry {
            Entry::Committed { .. } => return Ok(()),
            Entry::Started(start) => (start.name(), &[][..]),
            Entry::Stepped { segment, said, .. } => (*segment, &said[..]),
        };
        let (proof, staged) = self.segments.entry(name).or_default();
        let stopovers = self.machines.get(&name).map(|it| Stopovers::of(self.rules, it));
        let stopovers = stopovers.unwrap_or_default();
        if let Entry::Started(start) = entry {
            let image = start.image().ok_or("a segment starts with an invalid state")?;
            // A transfer starts over, and must supply its records again.
            *staged = StagedRecords::default();
            self.machines.insert(name, Segment::recover_under(self.rules, image));
        }
        let machine = self.machines.get_mut(&name).ok_or("a segment has not started")?;
        if let Entry::Stepped { input, .. } = entry {
            staged.step(machine, input.clone().into(), &mut Vec::new());
        }
        let (context, images) =
            ((&self.universe, &self.shared), stopovers.up_to(machine.durable()));
        // A recording does not say which starts follow a fault of the disk.
        let has_fault = matches!(entry, Entry::Started(_));
        let checked = proof.step(context, images, &|own| staged.contains(own), sent, has_fault);
        checked.map_err(|why| format!("refinement: segment {}: {why}", name.1))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use quorate_core::rules::Bug;

    use crate::simulation::{Mutant, Options, run_refined};

    fn violation(seed: u64, mutant: Option<Mutant>) -> Option<String> {
        let duration = Duration::from_secs(2);
        let options = Options { seed, duration, has_blackouts: true, is_calm: false, mutant };
        run_refined(&options, None).err().map(|failure| failure.violation)
    }

    #[test]
    fn simulated_runs_take_only_proved_actions() {
        (1..=4).for_each(|seed| assert_eq!(violation(seed, None), None, "seed {seed}"));
    }

    /// With this seed, copies of damaged payloads reach a stale segment while it adopts a history.
    #[test]
    fn a_scrub_restores_nothing_that_a_cut_drops() {
        let duration = Duration::from_secs(5);
        let options =
            Options { seed: 69, duration, has_blackouts: false, is_calm: false, mutant: None };
        run_refined(&options, None).unwrap();
    }

    #[test]
    fn a_bug_of_a_writer_or_a_segment_names_its_action() {
        for (bug, action) in
            [(Bug::WriteQuorumTooSmall, "open_volume"), (Bug::AckBeforeDurable, "acknowledge")]
        {
            let violation = violation(1, Some(Mutant::Core(bug))).unwrap();
            assert!(violation.contains(&format!("action {action}")), "{violation}");
        }
    }
}
