"""What is proved. Each theorem holds for all arguments, in every reachable state."""

from .logic import Predicate, Term, all_of, any_of, exists, given, not_
from .predicates import kept, may_allocate, supersedes, voter_holds
from .state import Ghost, Record, Response, Segment, Writer


def committed(epoch: Term, vdl: Term, lsn: Term) -> Term:
    """The writer of `epoch` has acknowledged the record, by announcing `vdl`."""
    return all_of(
        Writer.announced(epoch, vdl),
        Record.written(lsn),
        Record.epoch(lsn) <= epoch,
        lsn <= vdl,
        kept(epoch, lsn),
    )


def nothing_lost(epoch: Term, older_epoch: Term, vdl: Term, lsn: Term) -> Term:
    """Every higher epoch keeps a commit, even one that is acknowledged after its recovery."""
    return given(
        committed(older_epoch, vdl, lsn),
        Writer.chosen(epoch),
        older_epoch < epoch,
        then=all_of(kept(epoch, lsn), lsn <= Writer.after(epoch)),
    )


def held(epoch: Term, older_epoch: Term, vdl: Term, lsn: Term) -> Term:
    """One of the segments that such a recovery counted has the record, with no gap below it."""
    return given(
        committed(older_epoch, vdl, lsn),
        Writer.sealed(epoch),
        older_epoch < epoch,
        then=exists(lambda segment: voter_holds(epoch, segment, lsn)),
    )


def fenced(epoch: Term, older_epoch: Term, vdl: Term, lsn: Term) -> Term:
    """A writer never acknowledges what it wrote after a higher epoch had its read quorums."""
    return given(
        committed(older_epoch, vdl, lsn), older_epoch < epoch, then=not_(Ghost.late(epoch, lsn))
    )


def no_resurrection(epoch: Term, older_epoch: Term, record_epoch: Term, lsn: Term) -> Term:
    """What an opened epoch annuls stays annulled."""
    return given(
        Writer.opened(older_epoch),
        Writer.chosen(epoch),
        older_epoch <= epoch,
        Writer.annuls(older_epoch, record_epoch, lsn),
        then=Writer.annuls(epoch, record_epoch, lsn),
    )


def unique_lsns(epoch: Term, lsn: Term, vdl: Term) -> Term:
    """No writer can allocate a used LSN. This justifies naming a record by its LSN."""
    return given(may_allocate(epoch, lsn, vdl), then=all_of(lsn > 0, not_(Record.written(lsn))))


def atomic(epoch: Term) -> Term:
    """A recovery ends the log at a consistency point, never within a mini-transaction."""
    point = Writer.after(epoch)
    return given(Writer.chosen(epoch), point != 0, then=Record.is_cpl(point))


def only_garbage(group: Term, segment: Term, lsn: Term) -> Term:
    """A segment discards a record only for a later version that is committed, and so never lost.

    That version is within the segment's VDL, so no seal response would have listed the record.
    """
    vdl = Segment.vdl(group, segment)
    is_later = supersedes(group, segment, lsn, Segment.base(group, segment))
    return given(
        Segment.discarded(group, segment, lsn),
        then=exists(
            lambda epoch, later_lsn: all_of(is_later(later_lsn), committed(epoch, vdl, later_lsn))
        ),
    )


def cut_unneeded(epoch: Term, other_epoch: Term, group: Term, segment: Term, lsn: Term) -> Term:
    """The ranges before a cut annul no record of a segment, or a response, from after the cut."""
    cut = Writer.cut(epoch)
    response = (other_epoch, group, segment)
    is_held = any_of(
        all_of(Segment.log(group, segment, lsn), Segment.history(group, segment) >= cut),
        all_of(
            Response.sent(*response),
            Response.log(*response, lsn),
            Response.history(*response) >= cut,
        ),
    )
    return given(Writer.chosen(epoch), is_held, then=kept(cut, lsn))


THEOREMS: dict[str, Predicate] = {
    "NothingLost": nothing_lost,
    "Held": held,
    "Fenced": fenced,
    "NoResurrection": no_resurrection,
    "UniqueLsns": unique_lsns,
    "Atomic": atomic,
    "OnlyGarbage": only_garbage,
    "CutUnneeded": cut_unneeded,
}
