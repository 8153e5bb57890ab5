"""Conditions that the actions, the theorems and the invariant share."""

from .logic import (
    Operand,
    Predicate,
    Symbol,
    Term,
    all_of,
    any_of,
    exists,
    forall,
    given,
    if_else,
    maximum,
    not_,
)
from .rules import Rule
from .state import LAL, Acked, Membership, Quorums, Record, Response, Segment, Writer


def kept(epoch: Term, lsn: Term) -> Term:
    """The epoch's history does not annul the record."""
    return not_(Writer.annuls(epoch, Record.epoch(lsn), lsn))


def not_newer(epoch: Term, number: Term, other_epoch: Term, other_number: Term) -> Term:
    """Compares two memberships, by epoch first."""
    return any_of(epoch < other_epoch, all_of(epoch == other_epoch, number <= other_number))


def votes(epoch: Term, group: Term, segment: Term) -> Term:
    return Quorums.contains(Writer.voters(epoch, group), segment)


def current_formula(epoch: Term, group: Term) -> Term:
    return Membership.quorums(epoch, group, Membership.latest(epoch, group))


def on_all(quorum: Term, condition: Predicate) -> Term:
    return forall(lambda segment: given(Quorums.contains(quorum, segment), then=condition(segment)))


def within(quorum: Term, other_quorum: Term) -> Term:
    return on_all(quorum, lambda segment: Quorums.contains(other_quorum, segment))


def intersect(quorum: Term, other_quorum: Term) -> Term:
    return exists(
        lambda segment: all_of(
            Quorums.contains(quorum, segment), Quorums.contains(other_quorum, segment)
        )
    )


def needs_all(formula: Term, survivors: Term) -> Term:
    """Every quorum of the formula includes all survivors."""
    return forall(
        lambda quorum: given(
            any_of(Quorums.reads(formula, quorum), Quorums.writes(formula, quorum)),
            then=within(survivors, quorum),
        )
    )


def has_responded(epoch: Term, group: Term, found_epoch: Term) -> Predicate:
    """Selects the segments that responded to the seal with no newer history than the one found."""
    return lambda segment: all_of(
        Response.sent(epoch, group, segment), Response.history(epoch, group, segment) <= found_epoch
    )


def on_write_quorum(formula: Term, condition: Predicate) -> Term:
    return exists(lambda quorum: all_of(Quorums.writes(formula, quorum), on_all(quorum, condition)))


def opened_between(first_epoch: Term, last_epoch: Term) -> Term:
    return exists(
        lambda epoch: all_of(first_epoch <= epoch, epoch <= last_epoch, Writer.opened(epoch))
    )


def reached(epoch: Term, group: Term, quorum: Term, lsn: Operand) -> Term:
    return on_all(quorum, lambda segment: Acked.scl(epoch, group, segment) >= lsn)


def on_quorum(epoch: Term, group: Term, formula: Term, lsn: Operand) -> Term:
    """A write quorum has acknowledged the epoch's history, and all records up to `lsn`."""
    return exists(
        lambda quorum: all_of(Quorums.writes(formula, quorum), reached(epoch, group, quorum, lsn))
    )


def stored(epoch: Term, group: Term, formula: Term, number: Term) -> Term:
    """A write quorum has acknowledged membership `number`, or a later one of this epoch."""
    return on_write_quorum(formula, lambda segment: Acked.number(epoch, group, segment) >= number)


def reported(epoch: Term, parent: Term, group: Term, segment: Term, lsn: Term) -> Term:
    """A voter's seal response lists the record, and the history of `parent` keeps it."""
    return all_of(
        votes(epoch, group, segment),
        Response.history(epoch, group, segment) >= Writer.cut(parent),
        Response.log(epoch, group, segment, lsn),
        given(Rule.filter_answers(), then=kept(parent, lsn)),
        any_of(
            lsn > Response.vdl(epoch, group, segment), lsn == Response.anchor(epoch, group, segment)
        ),
    )


def voter_holds(epoch: Term, segment: Term, lsn: Term) -> Term:
    """The segment voted for `epoch`, and then had the record at or below its SCL."""
    group = Record.group(lsn)
    return all_of(
        votes(epoch, group, segment),
        Response.log(epoch, group, segment, lsn),
        lsn <= Response.scl(epoch, group, segment),
    )


def supersedes(group: Term, segment: Term, lsn: Term, base_lsn: Term) -> Predicate:
    """Selects the segment's later versions of the record's page, up to `base_lsn`."""
    return lambda later_lsn: all_of(
        lsn < later_lsn,
        later_lsn <= base_lsn,
        Segment.log(group, segment, later_lsn),
        Record.page(later_lsn) == Record.page(lsn),
    )


def may_allocate(epoch: Term, lsn: Term, vdl: Term) -> Term:
    """`lsn` is the writer's next LSN, and within the allocation limit that `vdl` gives it."""
    last = if_else(
        Rule.allocate_above_range(),
        maximum(Writer.through(epoch), Writer.tail(epoch)),
        Writer.tail(epoch),
    )
    return all_of(
        Writer.opened(epoch),
        Writer.announced(epoch, vdl),
        lsn == last + 1,
        given(Rule.allocation_limit(), then=lsn <= maximum(vdl, Writer.through(epoch)) + LAL()),
    )


def chain_ends(present: Predicate, backlink: Symbol, start: Operand, stop: Term) -> Term:
    """Holds if following the `present` records from `start` ends at `stop`.

    First-order logic cannot define `Follow` of Volume.tla, so this states its consequences for
    links that point backwards: no link continues from `stop`, and links span all that lies between.
    """

    def spanned(other_lsn: Term) -> Term:
        return exists(lambda lsn: all_of(present(lsn), backlink(lsn) < other_lsn, other_lsn <= lsn))

    return all_of(
        stop >= start,
        any_of(stop == start, present(stop)),
        forall(lambda lsn: given(present(lsn), lsn > stop, then=backlink(lsn) != stop)),
        forall(lambda lsn: given(Record.written(lsn), lsn > start, lsn <= stop, then=spanned(lsn))),
    )
