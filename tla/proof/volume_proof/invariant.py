"""The inductive invariant. A mistake here can only make the proof fail."""

from collections.abc import Callable
from dataclasses import dataclass

from .logic import (
    Predicate,
    Term,
    all_of,
    any_of,
    exists,
    forall,
    given,
    if_else,
    maximum,
    not_,
    variables_of,
)
from .predicates import (
    current_formula,
    has_responded,
    intersect,
    needs_all,
    not_newer,
    on_quorum,
    on_write_quorum,
    opened_between,
    stored,
    supersedes,
    votes,
)
from .rules import Rule
from .state import (
    LAL,
    STARTS_ERA,
    Acked,
    Ghost,
    Membership,
    Quorums,
    Record,
    Response,
    Segment,
    Writer,
)


@dataclass(frozen=True, eq=False)
class Clause:
    formula: Term
    # The axioms, clauses and lemmas that its preservation needs, besides itself and BASICS.
    using: str


INVARIANT: dict[str, Clause] = {}
BASICS = "lal_positive first_epoch phases record_origin log_contents"


def clause(using: str = "") -> Callable[[Predicate], Predicate]:
    """Adds a clause, which holds for all values of the function's parameters."""

    def add(body: Predicate) -> Predicate:
        INVARIANT[body.__name__] = Clause(forall(body) if variables_of(body) else body(), using)
        return body

    return add


def live_or_zero(epoch: Term, lsn: Term) -> Term:
    return any_of(lsn == 0, Ghost.live(epoch, lsn))


def cpl_or_zero(epoch: Term, lsn: Term) -> Term:
    return any_of(lsn == 0, all_of(Ghost.live(epoch, lsn), Record.is_cpl(lsn)))


def live_in_group(epoch: Term, group: Term, lsn: Term) -> Term:
    return all_of(Ghost.live(epoch, lsn), Record.group(lsn) == group)


def dropped(older_epoch: Term, history: Term, lsn: Term) -> Term:
    """Some epoch in (older_epoch, history] lacks the record, or has opened on other copies."""
    return exists(
        lambda epoch: all_of(
            Writer.chosen(epoch),
            older_epoch < epoch,
            epoch <= history,
            any_of(not_(Ghost.live(epoch, lsn)), Writer.opened(epoch)),
        )
    )


# Writers and their logs


@clause()
def first_epoch() -> Term:
    """Epoch 1 is open without a recovery."""
    return all_of(Writer.opened(1), not_(Writer.sealed(1)), Writer.announced(1, 0))


@clause()
def phases(epoch: Term) -> Term:
    """A writer seals, chooses and opens, in that order."""
    return all_of(
        given(
            Writer.opened(epoch),
            then=all_of(Writer.chosen(epoch), Writer.announced(epoch, Writer.after(epoch))),
        ),
        given(Writer.chosen(epoch), then=any_of(epoch == 1, Writer.sealed(epoch))),
        given(Writer.sealed(epoch), then=epoch > 1),
    )


@clause(using="recovery_point")
def record_origin(lsn: Term) -> Term:
    """A record is in the log of its writer, above that writer's truncation range."""
    return given(
        Record.written(lsn),
        then=all_of(
            lsn > 0,
            Writer.opened(Record.epoch(lsn)),
            Ghost.live(Record.epoch(lsn), lsn),
            lsn > Writer.through(Record.epoch(lsn)),
        ),
    )


@clause()
def allocation_limit(lsn: Term) -> Term:
    """A record is within the allocation limit of a VDL that its writer announced."""
    return given(
        Record.written(lsn),
        then=all_of(
            Writer.announced(Record.epoch(lsn), Ghost.allocation_vdl(lsn)),
            lsn <= maximum(Ghost.allocation_vdl(lsn), Writer.through(Record.epoch(lsn))) + LAL(),
        ),
    )


@clause()
def log_contents(epoch: Term, lsn: Term) -> Term:
    """A log has its writer's records, and older ones up to the recovery point."""
    return given(
        Ghost.live(epoch, lsn),
        then=all_of(
            Writer.chosen(epoch),
            Record.written(lsn),
            Record.epoch(lsn) <= epoch,
            lsn <= Writer.tail(epoch),
            any_of(Record.epoch(lsn) == epoch, lsn <= Writer.after(epoch)),
        ),
    )


@clause()
def recovery_point(epoch: Term) -> Term:
    """The recovery point is a consistency point of the log."""
    return given(
        Writer.chosen(epoch),
        then=all_of(
            cpl_or_zero(epoch, Writer.after(epoch)),
            live_or_zero(epoch, Writer.tail(epoch)),
            Writer.after(epoch) <= Writer.through(epoch),
            any_of(epoch == 1, Writer.after(epoch) + LAL() <= Writer.through(epoch)),
        ),
    )


@clause()
def end_in_log(epoch: Term, group: Term) -> Term:
    """A group's end is one of its records."""
    return given(
        Writer.chosen(epoch),
        then=any_of(
            Writer.end(epoch, group) == 0, live_in_group(epoch, group, Writer.end(epoch, group))
        ),
    )


@clause()
def end_is_last(epoch: Term, lsn: Term) -> Term:
    """No record is above its group's end."""
    return given(Ghost.live(epoch, lsn), then=lsn <= Writer.end(epoch, Record.group(lsn)))


@clause()
def recovered_is_last(epoch: Term, lsn: Term) -> Term:
    """No inherited record is above the end that the recovery found for its group."""
    return given(
        Ghost.live(epoch, lsn),
        Record.epoch(lsn) != epoch,
        then=lsn <= Writer.recovered(epoch, Record.group(lsn)),
    )


@clause()
def cut_opened(epoch: Term) -> Term:
    """A history is cut at an opened epoch."""
    cut = Writer.cut(epoch)
    return given(Writer.chosen(epoch), then=all_of(Writer.opened(cut), cut <= epoch))


@clause()
def log_matching(epoch: Term, other_epoch: Term, lsn: Term, other_lsn: Term) -> Term:
    """Two logs that share a record agree below it."""
    return given(
        Ghost.live(epoch, lsn),
        Ghost.live(other_epoch, lsn),
        Ghost.live(epoch, other_lsn),
        other_lsn <= lsn,
        then=Ghost.live(other_epoch, other_lsn),
    )


@clause(using="recovery_point")
def volume_link(epoch: Term, lsn: Term) -> Term:
    """A volume backlink points to an earlier record of the same log."""
    return given(
        Ghost.live(epoch, lsn),
        then=all_of(Record.prev_volume(lsn) < lsn, live_or_zero(epoch, Record.prev_volume(lsn))),
    )


@clause()
def volume_gapless(epoch: Term, lsn: Term, other_lsn: Term) -> Term:
    """A volume backlink skips no record."""
    return given(
        Ghost.live(epoch, lsn),
        Ghost.live(epoch, other_lsn),
        other_lsn < lsn,
        then=other_lsn <= Record.prev_volume(lsn),
    )


@clause(using="end_in_log recovery_point")
def group_link(epoch: Term, lsn: Term) -> Term:
    """A group backlink points to an earlier record of the same log and group."""
    return given(
        Ghost.live(epoch, lsn),
        then=all_of(
            Record.prev_group(lsn) < lsn,
            any_of(
                Record.prev_group(lsn) == 0,
                live_in_group(epoch, Record.group(lsn), Record.prev_group(lsn)),
            ),
        ),
    )


@clause(using="end_is_last")
def group_gapless(epoch: Term, lsn: Term, other_lsn: Term) -> Term:
    """A group backlink skips no record of its group."""
    return given(
        Ghost.live(epoch, lsn),
        live_in_group(epoch, Record.group(lsn), other_lsn),
        other_lsn < lsn,
        then=other_lsn <= Record.prev_group(lsn),
    )


@clause(using="recovery_point")
def announced_cpl(epoch: Term, vdl: Term) -> Term:
    """An announced VDL is a consistency point of an opened epoch's log."""
    return given(
        Writer.announced(epoch, vdl), then=all_of(Writer.opened(epoch), cpl_or_zero(epoch, vdl))
    )


@clause(using="announced_cpl end_is_last recovery_point")
def announced_durable(epoch: Term, vdl: Term, lsn: Term) -> Term:
    """Each record up to an announced VDL is at or below its group's PGCL."""
    return given(
        Writer.announced(epoch, vdl),
        Ghost.live(epoch, lsn),
        lsn <= vdl,
        then=lsn <= Writer.pgcl(epoch, Record.group(lsn)),
    )


# Recovery decisions


@clause()
def has_parent(epoch: Term) -> Term:
    """Every recovery continues some history."""
    return given(
        Writer.chosen(epoch), epoch > 1, then=exists(lambda parent: Ghost.parent(epoch, parent))
    )


@clause()
def parent_order(epoch: Term, parent: Term) -> Term:
    """The parent is older, and its log contains the VCL."""
    return given(
        Ghost.parent(epoch, parent),
        then=all_of(
            Writer.chosen(epoch),
            Writer.chosen(parent),
            parent < epoch,
            live_or_zero(parent, Ghost.vcl(epoch)),
            Writer.after(epoch) <= Ghost.vcl(epoch),
            Writer.through(parent) + LAL() <= Writer.through(epoch),
        ),
    )


@clause(using="parent_order")
def parent_newest(epoch: Term, parent: Term, group: Term, segment: Term) -> Term:
    """No voter had a newer history than the parent's."""
    return given(
        Ghost.parent(epoch, parent),
        votes(epoch, group, segment),
        then=Response.history(epoch, group, segment) <= parent,
    )


@clause(using="parent_order recovery_point")
def inherits_log(epoch: Term, parent: Term, lsn: Term) -> Term:
    """A log is its parent's up to the recovery point, plus its writer's records."""
    return given(
        Ghost.parent(epoch, parent),
        then=all_of(Ghost.live(epoch, lsn), Record.epoch(lsn) != epoch)
        == all_of(Ghost.live(parent, lsn), lsn <= Writer.after(epoch)),
    )


@clause(using="parent_order")
def inherits_ranges(epoch: Term, parent: Term, older_epoch: Term, lsn: Term) -> Term:
    """A history is its parent's, plus one truncation range."""
    return given(
        Ghost.parent(epoch, parent),
        then=Writer.annuls(epoch, older_epoch, lsn)
        == any_of(
            Writer.annuls(parent, older_epoch, lsn),
            all_of(older_epoch < epoch, Writer.after(epoch) < lsn, lsn <= Writer.through(epoch)),
        ),
    )


@clause()
def annuls_older(epoch: Term, older_epoch: Term, lsn: Term) -> Term:
    """A history annuls only records of older epochs."""
    return given(Writer.annuls(epoch, older_epoch, lsn), then=older_epoch < epoch)


@clause(using="parent_order recovery_point")
def last_cpl(epoch: Term, parent: Term, lsn: Term) -> Term:
    """No consistency point lies between the recovery point and the VCL."""
    return given(
        Ghost.parent(epoch, parent),
        Ghost.live(parent, lsn),
        Record.is_cpl(lsn),
        lsn <= Ghost.vcl(epoch),
        then=lsn <= Writer.after(epoch),
    )


@clause(using="parent_order voter_responded response_log Ranges")
def walk_complete(epoch: Term, parent: Term, group: Term, segment: Term, lsn: Term) -> Term:
    """No voter had the record after the VCL within its SCL."""
    return given(
        Ghost.parent(epoch, parent),
        votes(epoch, group, segment),
        Response.log(epoch, group, segment, lsn),
        Response.history(epoch, group, segment) >= Writer.cut(parent),
        Ghost.live(parent, lsn),
        lsn <= Response.scl(epoch, group, segment),
        lsn > Ghost.vcl(epoch),
        then=Record.prev_volume(lsn) != Ghost.vcl(epoch),
    )


# Segments


@clause()
def segment_history(group: Term, segment: Term) -> Term:
    """A segment has a chosen history, no newer than its promise."""
    return all_of(
        Writer.chosen(Segment.history(group, segment)),
        Segment.history(group, segment) <= Segment.promised(group, segment),
        Segment.number(group, segment) >= 0,
    )


@clause(using="announced_cpl")
def segment_vdl(group: Term, segment: Term) -> Term:
    """A segment's VDL was announced by the epoch of its history, or an older one."""
    return all_of(
        Writer.announced(Ghost.announcer(group, segment), Segment.vdl(group, segment)),
        Ghost.announcer(group, segment) <= Segment.history(group, segment),
        Segment.base(group, segment) <= Segment.vdl(group, segment),
    )


@clause()
def segment_scl(group: Term, segment: Term) -> Term:
    """A segment has the record at its SCL."""
    return any_of(
        Segment.scl(group, segment) == 0, Segment.log(group, segment, Segment.scl(group, segment))
    )


@clause(using="segment_history Ranges")
def segment_log(group: Term, segment: Term, lsn: Term) -> Term:
    """A segment has only records of its history's log, and none that would extend its SCL."""
    return given(
        Segment.log(group, segment, lsn),
        then=all_of(
            live_in_group(Segment.history(group, segment), group, lsn),
            given(
                lsn > Segment.scl(group, segment),
                then=Record.prev_group(lsn) != Segment.scl(group, segment),
            ),
        ),
    )


@clause(using="segment_history segment_scl segment_log group_gapless Ranges recovery_point")
def segment_complete(group: Term, segment: Term, lsn: Term) -> Term:
    """A segment has all of its group's records up to its SCL."""
    return given(
        live_in_group(Segment.history(group, segment), group, lsn),
        lsn <= Segment.scl(group, segment),
        then=Segment.log(group, segment, lsn),
    )


@clause(using="segment_log")
def discarded_superseded(group: Term, segment: Term, lsn: Term) -> Term:
    """A segment has a later version of each record that it has discarded."""
    return given(
        Segment.discarded(group, segment, lsn),
        then=all_of(
            Record.written(lsn),
            exists(supersedes(group, segment, lsn, Segment.base(group, segment))),
        ),
    )


def has_reached(group: Term, segment: Term, condition: Predicate) -> Term:
    """`condition` holds for the segment's history, number and SCL, or for its high-water mark."""
    state = (Segment.history, Segment.number, Segment.scl)
    mark = (Segment.mark_history, Segment.mark_number, Segment.mark_scl)
    return any_of(
        condition(*(field(group, segment) for field in state)),
        all_of(
            Segment.damaged(group, segment), condition(*(field(group, segment) for field in mark))
        ),
    )


@clause(using="segment_history segment_scl segment_log")
def ack_scl(epoch: Term, group: Term, segment: Term) -> Term:
    """An acknowledged SCL is in the log of an epoch that the segment has reached."""
    return given(
        Acked.scl(epoch, group, segment) >= 0,
        then=all_of(
            Writer.chosen(epoch),
            has_reached(group, segment, lambda history, *_: epoch <= history),
            live_or_zero(epoch, Acked.scl(epoch, group, segment)),
        ),
    )


@clause(using="segment_history segment_scl segment_log")
def ack_number(epoch: Term, group: Term, segment: Term) -> Term:
    """A segment has the membership that it acknowledged, or a newer one."""
    return given(
        Acked.number(epoch, group, segment) >= 0,
        then=all_of(
            Acked.scl(epoch, group, segment) >= 0,
            has_reached(
                group,
                segment,
                lambda history, number, _: not_newer(
                    epoch, Acked.number(epoch, group, segment), history, number
                ),
            ),
        ),
    )


@clause(using="ack_scl segment_history recovery_point recovered_is_last cut_opened")
def ack_kept(epoch: Term, group: Term, segment: Term, lsn: Term) -> Term:
    """An acknowledged record stays within the SCL, unless a later history dropped it."""

    def covers(history: Term, _number: Term, scl: Term) -> Term:
        return any_of(all_of(epoch <= history, lsn <= scl), dropped(epoch, history, lsn))

    return given(
        live_in_group(epoch, group, lsn),
        lsn <= Acked.scl(epoch, group, segment),
        then=has_reached(group, segment, covers),
    )


# Seal responses


@clause()
def voter_responded(epoch: Term, group: Term, segment: Term) -> Term:
    """Each voter responded, with no newer membership than the adopted one."""
    return given(
        Writer.sealed(epoch),
        votes(epoch, group, segment),
        then=all_of(
            Response.sent(epoch, group, segment),
            not_newer(
                Response.history(epoch, group, segment),
                Response.number(epoch, group, segment),
                Membership.found_epoch(epoch, group),
                Membership.found_number(epoch, group),
            ),
        ),
    )


@clause(using="segment_history segment_vdl segment_scl announced_cpl")
def response_state(epoch: Term, group: Term, segment: Term) -> Term:
    """A response is backed by a promise, and describes a valid segment of an older epoch."""
    return given(
        Response.sent(epoch, group, segment),
        then=all_of(
            epoch <= Segment.promised(group, segment),
            Writer.chosen(Response.history(epoch, group, segment)),
            Response.history(epoch, group, segment) < epoch,
            Writer.announced(
                Ghost.response_announcer(epoch, group, segment), Response.vdl(epoch, group, segment)
            ),
            Ghost.response_announcer(epoch, group, segment)
            <= Response.history(epoch, group, segment),
            Response.anchor(epoch, group, segment) <= Response.vdl(epoch, group, segment),
            *(
                any_of(lsn == 0, Response.log(epoch, group, segment, lsn))
                for lsn in (
                    Response.scl(epoch, group, segment),
                    Response.anchor(epoch, group, segment),
                )
            ),
        ),
    )


@clause(using="segment_log late_sealed")
def response_log(epoch: Term, group: Term, segment: Term, lsn: Term) -> Term:
    """A response has a valid log, all written before the seal was complete."""
    return given(
        Response.sent(epoch, group, segment),
        Response.log(epoch, group, segment, lsn),
        then=all_of(
            live_in_group(Response.history(epoch, group, segment), group, lsn),
            given(
                lsn > Response.scl(epoch, group, segment),
                then=Record.prev_group(lsn) != Response.scl(epoch, group, segment),
            ),
            not_(Ghost.late(epoch, lsn)),
            given(
                lsn <= Response.vdl(epoch, group, segment),
                then=lsn <= Response.anchor(epoch, group, segment),
            ),
        ),
    )


@clause()
def late_sealed(epoch: Term, lsn: Term) -> Term:
    """A record can be late only for a sealed epoch."""
    return given(Ghost.late(epoch, lsn), then=Writer.sealed(epoch))


@clause(using="response_state ack_scl ack_number")
def response_current(epoch: Term, older_epoch: Term, group: Term, segment: Term) -> Term:
    """A response reflects every history and membership ever acknowledged to older epochs."""
    return given(
        Response.sent(epoch, group, segment),
        older_epoch < epoch,
        then=all_of(
            given(
                Acked.scl(older_epoch, group, segment) >= 0,
                then=older_epoch <= Response.history(epoch, group, segment),
            ),
            given(
                Acked.number(older_epoch, group, segment) >= 0,
                then=not_newer(
                    older_epoch,
                    Acked.number(older_epoch, group, segment),
                    Response.history(epoch, group, segment),
                    Response.number(epoch, group, segment),
                ),
            ),
        ),
    )


@clause(using="response_state ack_scl ack_kept recovery_point segment_history segment_complete")
def response_kept(epoch: Term, older_epoch: Term, group: Term, segment: Term, lsn: Term) -> Term:
    """A response has every record ever acknowledged to older epochs, unless it was dropped."""
    return given(
        Response.sent(epoch, group, segment),
        older_epoch < epoch,
        live_in_group(older_epoch, group, lsn),
        lsn <= Acked.scl(older_epoch, group, segment),
        then=any_of(
            Response.log(epoch, group, segment, lsn),
            dropped(older_epoch, Response.history(epoch, group, segment), lsn),
        ),
    )


# Memberships


@clause()
def latest_number(epoch: Term, group: Term) -> Term:
    """Only an open writer proposes memberships."""
    return all_of(
        Membership.latest(epoch, group) >= 0,
        any_of(Writer.opened(epoch), Membership.latest(epoch, group) == 0),
    )


@clause(using="latest_number")
def adopted(epoch: Term, group: Term) -> Term:
    """A recovery finds a membership of an older epoch, and its voters are a read quorum of it."""
    found = Membership.found_epoch(epoch, group)
    number = Membership.found_number(epoch, group)
    return given(
        Writer.sealed(epoch),
        then=all_of(
            Writer.chosen(found),
            found < epoch,
            number >= 0,
            number <= Membership.latest(found, group),
            Quorums.reads(Membership.quorums(found, group, number), Writer.voters(epoch, group)),
            any_of(
                Membership.rebuild(epoch, group) == epoch,
                all_of(
                    Membership.quorums(epoch, group, 0) == Membership.quorums(found, group, number),
                    Membership.before(epoch, group, 0) == Membership.before(found, group, number),
                    Membership.rebuild(epoch, group) == Membership.rebuild(found, group),
                ),
            ),
        ),
    )


@clause(using="latest_number follows_itself")
def steps_intersect(epoch: Term, group: Term, number: Term) -> Term:
    """A membership's read quorums intersect the write quorums of its predecessor."""
    return given(
        any_of(Writer.sealed(epoch), epoch == 1),
        number >= 0,
        number <= Membership.latest(epoch, group),
        then=Quorums.follows(
            Membership.quorums(epoch, group, number), Membership.before(epoch, group, number)
        ),
    )


@clause(using="latest_number")
def steps_linked(epoch: Term, group: Term) -> Term:
    """The latest membership was proposed from the one before it."""
    return given(
        Membership.latest(epoch, group) > 0,
        then=Membership.before(epoch, group, Membership.latest(epoch, group))
        == Membership.quorums(epoch, group, Membership.latest(epoch, group) - 1),
    )


@clause(using="latest_number steps_linked")
def superseded(epoch: Term, group: Term, number: Term) -> Term:
    """Before membership n + 2 is proposed, a write quorum of n has stored n + 1."""
    return given(
        number >= 0,
        number + 1 < Membership.latest(epoch, group),
        then=stored(epoch, group, Membership.quorums(epoch, group, number), number + 1),
    )


@clause(using="latest_number end_in_log genesis_writable")
def installed(epoch: Term, group: Term) -> Term:
    """An opened epoch's history reached a write quorum of the adopted membership."""
    return given(
        Writer.opened(epoch), then=on_quorum(epoch, group, Membership.quorums(epoch, group, 0), 0)
    )


@clause(using="latest_number genesis_writable")
def installed_before(epoch: Term, group: Term) -> Term:
    """It also reached a write quorum of that membership's predecessor."""
    return given(
        Writer.opened(epoch), then=on_quorum(epoch, group, Membership.before(epoch, group, 0), 0)
    )


@clause(using="latest_number")
def above_target(epoch: Term, group: Term) -> Term:
    """In a settled joint membership, a PGCL above the catch-up target is on a joint quorum."""
    return given(
        Writer.opened(epoch),
        Membership.before(epoch, group, Membership.latest(epoch, group))
        == current_formula(epoch, group),
        not_(Quorums.single(current_formula(epoch, group))),
        Writer.pgcl(epoch, group) > Membership.target(epoch, group),
        then=on_quorum(epoch, group, current_formula(epoch, group), Writer.pgcl(epoch, group)),
    )


@clause(using="end_in_log")
def pgcl_natural(epoch: Term, group: Term) -> Term:
    """A PGCL is never negative, so a segment that has reached it has sent an acknowledgement."""
    return given(Writer.opened(epoch), then=Writer.pgcl(epoch, group) >= 0)


@clause(
    using="latest_number steps_linked steps_intersect above_target pgcl_natural installed "
    "ack_number follows_itself first_term_intersects follows_intersects "
    "genesis_writable"
)
def pgcl_readable(epoch: Term, group: Term, number: Term, quorum: Term) -> Term:
    """Every read quorum of the last two memberships has a segment that acknowledged the PGCL."""
    return given(
        Writer.opened(epoch),
        number >= 0,
        Membership.latest(epoch, group) - 1 <= number,
        number <= Membership.latest(epoch, group),
        Quorums.reads(Membership.quorums(epoch, group, number), quorum),
        then=exists(
            lambda segment: all_of(
                Quorums.contains(quorum, segment),
                Acked.scl(epoch, group, segment) >= Writer.pgcl(epoch, group),
            )
        ),
    )


# Forced rebuilds


def is_rebuild(epoch: Term, group: Term) -> Term:
    return all_of(Writer.sealed(epoch), Membership.rebuild(epoch, group) == epoch)


@clause()
def rebuild_origin(epoch: Term, group: Term) -> Term:
    """A membership descends from the initial one, or from a forced rebuild."""
    rebuild = Membership.rebuild(epoch, group)
    return any_of(rebuild == 1, all_of(rebuild <= epoch, is_rebuild(rebuild, group)))


@clause(using="latest_number rebuild_origin")
def rebuild_formula(epoch: Term, group: Term) -> Term:
    """A rebuild starts an era, and installs a membership that needs all survivors."""
    formula = Membership.quorums(epoch, group, 0)
    return given(
        is_rebuild(epoch, group),
        then=all_of(
            Rule.gossip_above_promise(),
            STARTS_ERA(epoch),
            Quorums.forced(formula),
            needs_all(formula, Writer.voters(epoch, group)),
        ),
    )


@clause(using="rebuild_origin")
def rebuilds_meet(epoch: Term, other_epoch: Term, group: Term) -> Term:
    """Two rebuilds share a survivor, unless one follows the other."""
    return given(
        is_rebuild(epoch, group),
        is_rebuild(other_epoch, group),
        then=any_of(
            intersect(Writer.voters(epoch, group), Writer.voters(other_epoch, group)),
            opened_between(other_epoch, Membership.found_epoch(epoch, group)),
            opened_between(epoch, Membership.found_epoch(other_epoch, group)),
        ),
    )


@clause(using="latest_number")
def era_entered(epoch: Term, first_epoch: Term, group: Term) -> Term:
    """An ordinary recovery carries a membership into an era only with its write quorums."""
    found = Membership.found_epoch(epoch, group)
    return given(
        Writer.sealed(epoch),
        Membership.rebuild(epoch, group) != epoch,
        STARTS_ERA(first_epoch),
        found < first_epoch,
        first_epoch <= epoch,
        then=all_of(
            *(
                on_write_quorum(field(epoch, group, 0), has_responded(epoch, group, found))
                for field in (Membership.quorums, Membership.before)
            )
        ),
    )


@clause(using="latest_number")
def rebuild_resumed(epoch: Term, group: Term, segment: Term) -> Term:
    """Within its era, a rebuild is adopted only if it has reached all survivors."""
    found = Membership.found_epoch(epoch, group)
    return given(
        Writer.sealed(epoch),
        Quorums.forced(Membership.quorums(epoch, group, 0)),
        STARTS_ERA(found),
        not_(STARTS_ERA(epoch)),
        votes(epoch, group, segment),
        then=Response.history(epoch, group, segment) == found,
    )


@clause(using="response_state segment_history")
def history_fenced(epoch: Term, group: Term, segment: Term) -> Term:
    """After a response, a segment's next history is that of the recovery or a later one."""
    own = Segment.history(group, segment)
    newest = if_else(
        Segment.damaged(group, segment), maximum(own, Segment.mark_history(group, segment)), own
    )
    return given(
        Rule.gossip_above_promise(),
        Response.sent(epoch, group, segment),
        then=any_of(newest == Response.history(epoch, group, segment), newest >= epoch),
    )


@clause(using="response_state history_fenced")
def responses_agree(epoch: Term, other_epoch: Term, group: Term, segment: Term) -> Term:
    """A response reflects every older history that the segment ever reports."""
    other = Response.history(other_epoch, group, segment)
    return given(
        Rule.gossip_above_promise(),
        Response.sent(epoch, group, segment),
        Response.sent(other_epoch, group, segment),
        other < epoch,
        then=other <= Response.history(epoch, group, segment),
    )
