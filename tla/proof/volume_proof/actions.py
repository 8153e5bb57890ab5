"""The steps of the protocol: those of Volume.tla, unfused, plus shedding and membership changes.

There is no network. An action may use anything that was ever sent, so messages can be lost,
delayed, repeated and reordered. A crashed process takes no steps. Paths are under core/src/.
"""

from .logic import Sort, Symbol, Term, all_of, any_of, exists, forall, given, if_else, maximum, not_
from .predicates import (
    chain_ends,
    current_formula,
    kept,
    may_allocate,
    not_newer,
    on_quorum,
    reached,
    reported,
    stored,
    votes,
)
from .rules import Rule
from .state import LAL, Acked, Ghost, Membership, Quorums, Record, Response, Segment, Writer
from .transition import Actions, Transition, assign

ACTIONS = Actions()


@ACTIONS.define()
def promise(epoch: Term, group: Term, segment: Term) -> Transition:
    """A segment's promise becomes durable (segment/fence.rs)."""
    return Transition(
        [Segment.promised(group, segment) <= epoch],
        assign((group, segment), {Segment.promised: epoch}),
    )


@ACTIONS.define()
def respond(epoch: Term, group: Term, segment: Term, anchor_lsn: Term) -> Transition:
    """A segment sends the seal response that the writer will use (segment/fence.rs)."""
    promised = Segment.promised(group, segment)
    vdl = Segment.vdl(group, segment)
    guards = [
        epoch > 1,
        not_(Writer.sealed(epoch)),
        if_else(Rule.fence_on_seal(), promised == epoch, promised <= epoch),
        anchor_lsn <= vdl,
        any_of(anchor_lsn == 0, Segment.log(group, segment, anchor_lsn)),
        forall(
            lambda lsn: given(Segment.log(group, segment, lsn), lsn <= vdl, then=lsn <= anchor_lsn)
        ),
    ]
    updates = assign(
        (epoch, group, segment),
        {
            Response.sent: True,
            Response.history: Segment.history(group, segment),
            Response.number: Segment.number(group, segment),
            Response.log: lambda lsn: Segment.log(group, segment, lsn),
            Response.scl: Segment.scl(group, segment),
            Response.vdl: vdl,
            Response.anchor: anchor_lsn,
            Ghost.response_announcer: Ghost.announcer(group, segment),
        },
    )
    return Transition(guards, updates)


@ACTIONS.define(
    voters=Symbol(Sort.GROUP, result=Sort.QUORUM),
    found_epoch=Symbol(Sort.GROUP, result=Sort.EPOCH),
    found_number=Symbol(Sort.GROUP, result=Sort.NUMBER),
)
def finish_seal(
    epoch: Term, voters: Symbol, found_epoch: Symbol, found_number: Symbol
) -> Transition:
    """Each group has a read quorum of the newest membership found (`sealed` in recovery.rs)."""

    def found(group: Term) -> tuple[Term, Term, Term]:
        return found_epoch(group), group, found_number(group)

    def has_read_quorum(group: Term) -> Term:
        return all_of(
            Writer.chosen(found_epoch(group)),
            found_epoch(group) < epoch,
            found_number(group) >= 0,
            found_number(group) <= Membership.latest(found_epoch(group), group),
            Quorums.reads(Membership.quorums(*found(group)), voters(group)),
        )

    def voter_responded(group: Term, segment: Term) -> Term:
        knows_no_newer = not_newer(
            Response.history(epoch, group, segment),
            Response.number(epoch, group, segment),
            found_epoch(group),
            found_number(group),
        )
        return given(
            Quorums.contains(voters(group), segment),
            then=all_of(
                Response.sent(epoch, group, segment), given(Rule.extend_seal(), then=knows_no_newer)
            ),
        )

    guards = [
        epoch > 1,
        not_(Writer.sealed(epoch)),
        forall(has_read_quorum),
        forall(voter_responded),
    ]
    updates = assign(
        (epoch,),
        {
            Writer.sealed: True,
            Writer.voters: voters,
            Membership.quorums: lambda group, _: Membership.quorums(*found(group)),
            Membership.before: lambda group, _: Membership.before(*found(group)),
            Ghost.found_epoch: found_epoch,
            Ghost.found_number: found_number,
        },
    )
    return Transition(guards, updates)


@ACTIONS.define(complete=Symbol(Sort.LSN), ends=Symbol(Sort.GROUP, result=Sort.LSN))
def choose(
    epoch: Term,
    parent: Term,
    known_vdl: Term,
    complete: Symbol,
    vcl: Term,
    recovery_lsn: Term,
    ends: Symbol,
) -> Transition:
    """The recovery decision (`choose` and `next_history` in recovery.rs).

    `complete` is the set of records that the walk may use. The core and Volume.tla compute it and
    `ends` differently, and the guards allow both.
    """

    def is_highest(field: Symbol, value: Term) -> Term:
        return all_of(
            exists(
                lambda group, segment: all_of(
                    votes(epoch, group, segment), field(epoch, group, segment) == value
                )
            ),
            forall(
                lambda group, segment: given(
                    votes(epoch, group, segment), then=field(epoch, group, segment) <= value
                )
            ),
        )

    def found(group: Term, segment: Term, lsn: Term) -> Term:
        return reported(epoch, parent, group, segment, lsn)

    def complete_within_scl(group: Term, segment: Term, lsn: Term) -> Term:
        # `scl_under` lowers a voter's SCL to below its first annulled record.
        none_annulled_below = forall(
            lambda other_lsn: given(
                Response.log(epoch, group, segment, other_lsn),
                other_lsn < lsn,
                then=kept(parent, other_lsn),
            )
        )
        return given(
            found(group, segment, lsn),
            lsn <= Response.scl(epoch, group, segment),
            none_annulled_below,
            then=complete(lsn),
        )

    def is_candidate(lsn: Term) -> Term:
        return all_of(
            complete(lsn), given(Rule.recover_at_cpl(), then=Record.is_cpl(lsn)), lsn <= vcl
        )

    guards = [
        Writer.sealed(epoch),
        not_(Writer.chosen(epoch)),
        is_highest(Response.history, parent),
        is_highest(Response.vdl, known_vdl),
        forall(complete_within_scl),
        forall(
            lambda lsn: given(
                complete(lsn), then=exists(lambda group, segment: found(group, segment, lsn))
            )
        ),
        chain_ends(complete, Record.prev_volume, known_vdl, vcl),
        # The recovery point is the last consistency point at or below the VCL.
        known_vdl <= recovery_lsn,
        any_of(recovery_lsn == known_vdl, is_candidate(recovery_lsn)),
        forall(lambda lsn: given(is_candidate(lsn), then=lsn <= recovery_lsn)),
        # Each group ends at its last record at or below the recovery point.
        forall(
            lambda group: all_of(
                ends(group) <= recovery_lsn,
                any_of(
                    ends(group) == 0, exists(lambda segment: found(group, segment, ends(group)))
                ),
            )
        ),
        forall(
            lambda lsn: given(
                complete(lsn), lsn <= recovery_lsn, then=lsn <= ends(Record.group(lsn))
            )
        ),
    ]
    through = maximum(recovery_lsn, Writer.through(parent)) + LAL()
    updates = assign(
        (epoch,),
        {
            Writer.chosen: True,
            Writer.after: recovery_lsn,
            Writer.through: through,
            Writer.tail: recovery_lsn,
            Writer.end: ends,
            Writer.annuls: lambda older_epoch, lsn: any_of(
                all_of(Rule.carry_history(), Writer.annuls(parent, older_epoch, lsn)),
                all_of(older_epoch < epoch, recovery_lsn < lsn, lsn <= through),
            ),
            Ghost.vcl: vcl,
            Ghost.parent: lambda other_epoch: other_epoch == parent,
            Ghost.live: lambda lsn: all_of(Ghost.live(parent, lsn), lsn <= recovery_lsn),
        },
    )
    return Transition(guards, updates)


@ACTIONS.define()
def adopt(epoch: Term, number: Term, group: Term, segment: Term, scl: Term) -> Transition:
    """A history and a membership become durable (segment/fence.rs, segment/gossip.rs)."""

    def log(lsn: Term) -> Term:
        return all_of(Segment.log(group, segment, lsn), kept(epoch, lsn))

    guards = [
        Writer.chosen(epoch),
        number >= 0,
        number <= Membership.latest(epoch, group),
        not_newer(Segment.history(group, segment), Segment.number(group, segment), epoch, number),
        given(Rule.gossip_above_promise(), then=Segment.promised(group, segment) <= epoch),
        chain_ends(log, Record.prev_group, 0, scl),
    ]
    updates = assign(
        (group, segment),
        {
            Segment.promised: maximum(epoch, Segment.promised(group, segment)),
            Segment.history: epoch,
            Segment.number: number,
            Segment.log: log,
            Segment.scl: scl,
        },
    )
    return Transition(guards, updates)


@ACTIONS.define()
def store(group: Term, segment: Term, lsn: Term, scl: Term) -> Transition:
    """A record becomes durable (segment/append.rs, segment/gossip.rs)."""

    def log(other_lsn: Term) -> Term:
        return any_of(Segment.log(group, segment, other_lsn), other_lsn == lsn)

    history = Segment.history(group, segment)
    guards = [
        Record.written(lsn),
        Record.group(lsn) == group,
        Record.epoch(lsn) <= history,
        given(Rule.filter_gossip(), then=kept(history, lsn)),
        chain_ends(log, Record.prev_group, 0, scl),
    ]
    return Transition(guards, assign((group, segment), {Segment.log: log, Segment.scl: scl}))


@ACTIONS.define()
def shed(group: Term, segment: Term, lsn: Term) -> Transition:
    """A storage node that is short of memory drops a record above a gap."""
    return Transition(
        [lsn > Segment.scl(group, segment)], assign((group, segment, lsn), {Segment.log: False})
    )


@ACTIONS.define()
def learn_vdl(group: Term, segment: Term, epoch: Term, vdl: Term) -> Transition:
    """A segment receives a VDL, or falls back to an earlier one in a restart."""
    return Transition(
        [Writer.announced(epoch, vdl), epoch <= Segment.history(group, segment)],
        assign((group, segment), {Segment.vdl: vdl, Ghost.announcer: epoch}),
    )


@ACTIONS.define()
def acknowledge(epoch: Term, group: Term, segment: Term) -> Transition:
    """A segment sends its SCL and membership number (`acknowledge` in segment.rs)."""
    guards = [
        Segment.promised(group, segment) == epoch,
        given(Rule.ack_installed_only(), then=Segment.history(group, segment) == epoch),
    ]
    updates = assign(
        (epoch, group, segment),
        {
            Acked.scl: maximum(Acked.scl(epoch, group, segment), Segment.scl(group, segment)),
            Acked.number: maximum(
                Acked.number(epoch, group, segment), Segment.number(group, segment)
            ),
        },
    )
    return Transition(guards, updates)


@ACTIONS.define()
def open_volume(epoch: Term) -> Transition:
    """A recovery completes, and announces its recovery point (writer/installing.rs)."""

    def is_complete(group: Term) -> Term:
        end = if_else(Rule.complete_before_open(), Writer.end(epoch, group), 0)
        return on_quorum(epoch, group, Membership.quorums(epoch, group, 0), end)

    def is_installed_on_previous(group: Term) -> Term:
        return on_quorum(epoch, group, Membership.before(epoch, group, 0), 0)

    guards = [
        Writer.chosen(epoch),
        not_(Writer.opened(epoch)),
        forall(is_complete),
        given(Rule.install_on_both(), then=forall(is_installed_on_previous)),
    ]
    updates = assign(
        (epoch,),
        {
            Writer.opened: True,
            Writer.announced: lambda vdl: vdl == Writer.after(epoch),
            Writer.pgcl: lambda group: Writer.end(epoch, group),
            Membership.target: lambda group: if_else(
                not_(Quorums.single(Membership.quorums(epoch, group, 0))),
                Writer.end(epoch, group),
                0,
            ),
        },
    )
    return Transition(guards, updates)


@ACTIONS.define(is_cpl=Symbol())
def write(epoch: Term, group: Term, lsn: Term, is_cpl: Term, vdl: Term) -> Transition:
    """A writer allocates one record (writer/allocation.rs)."""

    def late(other_epoch: Term, other_lsn: Term) -> Term:
        return if_else(
            other_lsn == lsn, Writer.sealed(other_epoch), Ghost.late(other_epoch, other_lsn)
        )

    updates = [
        *assign(
            (lsn,),
            {
                Record.written: True,
                Record.epoch: epoch,
                Record.group: group,
                Record.is_cpl: is_cpl,
                Record.prev_volume: Writer.tail(epoch),
                Record.prev_group: Writer.end(epoch, group),
                Ghost.allocation_vdl: vdl,
            },
        ),
        *assign((epoch,), {Writer.tail: lsn}),
        *assign((epoch, group), {Writer.end: lsn}),
        *assign((epoch, lsn), {Ghost.live: True}),
        *assign((), {Ghost.late: late}),
    ]
    return Transition([may_allocate(epoch, lsn, vdl)], updates)


@ACTIONS.define()
def advance_pgcl(epoch: Term, group: Term, lsn: Term) -> Transition:
    """Acknowledgements count under the previous formula until a step settles (writer/open.rs)."""
    formula = Membership.before(epoch, group, Membership.latest(epoch, group))
    return Transition(
        [
            Writer.opened(epoch),
            lsn >= Writer.pgcl(epoch, group),
            on_quorum(epoch, group, formula, lsn),
        ],
        assign((epoch, group), {Writer.pgcl: lsn}),
    )


@ACTIONS.define()
def announce(epoch: Term, vdl: Term) -> Transition:
    """A writer acknowledges a commit to its client (`advance` in writer/open.rs)."""
    guards = [
        Record.written(vdl),
        Record.epoch(vdl) == epoch,
        Record.is_cpl(vdl),
        forall(
            lambda lsn: given(
                Record.written(lsn),
                Record.epoch(lsn) == epoch,
                lsn <= vdl,
                then=lsn <= Writer.pgcl(epoch, Record.group(lsn)),
            )
        ),
    ]
    return Transition(guards, assign((epoch, vdl), {Writer.announced: True}))


def propose(epoch: Term, group: Term, formula: Term) -> Transition:
    """The part that both membership actions share (writer/membership.rs)."""
    number = Membership.latest(epoch, group)
    old = current_formula(epoch, group)
    is_durable = any_of(
        number == 0,
        all_of(
            stored(epoch, group, Membership.before(epoch, group, number), number),
            stored(epoch, group, old, number),
        ),
    )
    return Transition(
        [Writer.opened(epoch), given(Rule.step_durable(), then=is_durable)],
        [
            *assign((epoch, group), {Membership.latest: number + 1}),
            *assign(
                (epoch, group, number + 1), {Membership.quorums: formula, Membership.before: old}
            ),
        ],
    )


@ACTIONS.define()
def change_membership(epoch: Term, group: Term, formula: Term) -> Transition:
    """Replace, Reshape and Revert keep the read quorums. Finish needs the catch-up target."""
    proposal = propose(epoch, group, formula)
    old = current_formula(epoch, group)
    target = Membership.target(epoch, group)
    is_settled = Membership.before(epoch, group, Membership.latest(epoch, group)) == old
    keeps_reads = forall(
        lambda quorum: Quorums.reads(formula, quorum) == Quorums.reads(old, quorum)
    )
    caught_up = exists(
        lambda quorum: all_of(
            Quorums.writes_first(formula, quorum),
            any_of(target == 0, reached(epoch, group, quorum, target)),
        )
    )
    may_finish = all_of(not_(Quorums.single(old)), given(Rule.catch_up(), then=caught_up))
    guards = [
        *proposal.guards,
        is_settled,
        formula != old,
        Quorums.follows(formula, old),
        any_of(keeps_reads, may_finish),
    ]
    return Transition(guards, proposal.updates)


@ACTIONS.define()
def settle(epoch: Term, group: Term) -> Transition:
    """A writer proposes the settled mark of a durable step, and fixes the catch-up target."""
    formula = current_formula(epoch, group)
    proposal = propose(epoch, group, formula)
    target = if_else(
        not_(Quorums.single(formula)),
        maximum(Membership.target(epoch, group), Writer.pgcl(epoch, group)),
        0,
    )
    return Transition(
        proposal.guards, [*proposal.updates, *assign((epoch, group), {Membership.target: target})]
    )
