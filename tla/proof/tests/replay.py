"""Replays a step of the specification as proved actions, and compares the resulting states."""

from volume_proof.finite import FiniteState
from volume_proof.invariant import INVARIANT
from volume_proof.logic import forall
from volume_proof.state import Record, Segment, Writer
from volume_proof.theorems import THEOREMS

from .specification import NOTHING, Step, retained

THEOREM_FORMULAS = {name: forall(statement) for name, statement in THEOREMS.items()}
PROVED_FORMULAS = THEOREM_FORMULAS | {name: clause.formula for name, clause in INVARIANT.items()}
RECORD_FIELDS = (Record.epoch, Record.prev_volume, Record.prev_group, Record.group, Record.is_cpl)


def replay(state: FiniteState, step: Step) -> FiniteState:
    def compare(subject: str, actual: object, expected: object) -> None:
        if actual != expected:
            raise AssertionError(f"{step.label}: {subject} is {actual}, expected {expected}")

    for call in step.calls:
        state = state.take(*call)
    volume = step.after
    lsns = volume.bounds.lsns
    written = [lsn for lsn in lsns if state.get(Record.written, lsn)]
    records = {(lsn, *(state.get(field, lsn) for field in RECORD_FIELDS)) for lsn in written}
    compare("written", records, volume.written)
    for segment in volume.segments:
        address = (segment.group, segment.position)
        compare("promise", state.get(Segment.promised, *address), segment.promised)
        epoch = segment.history[-1].epoch
        compare("history", state.get(Segment.history, *address), epoch)
        compare("ranges", volume.writer(epoch).history, segment.history)
        compare("VDL", state.get(Segment.vdl, *address), segment.vdl)
        log = {lsn for lsn in lsns if state.get(Segment.log, *address, lsn)}
        compare("log", log, {record.lsn for record in segment.log})
    for epoch, writer in enumerate(volume.writers, 1):
        announced = [lsn for lsn in lsns if state.get(Writer.announced, epoch, lsn)]
        compare("announced", max(announced, default=NOTHING), writer.announced)
        compare("chosen", state.get(Writer.chosen, epoch), bool(writer.history))
        if writer.history:
            newest = (epoch, state.get(Writer.after, epoch), state.get(Writer.through, epoch))
            compare("range", newest, writer.history[-1])
        kept = {
            record
            for record in volume.written
            if not state.get(Writer.annuls, epoch, record.epoch, record.lsn)
        }
        compare("kept", kept, retained(writer.history, volume.written))
    return state
