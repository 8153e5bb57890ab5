"""The steps of the protocol. `export` hands them to the refinement check.

There is no network. An action may use anything that was ever sent, so messages can be lost,
delayed, repeated and reordered. A crashed process takes no steps. Paths are under core/src/.
"""

from .logic import (
    Predicate,
    Sort,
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
from .predicates import (
    chain_ends,
    current_formula,
    has_responded,
    intersect,
    kept,
    may_allocate,
    needs_all,
    not_newer,
    on_all,
    on_quorum,
    on_write_quorum,
    opened_between,
    reached,
    reported,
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
from .transition import Actions, Transition, assign

ACTIONS = Actions()


@ACTIONS.define()
def promise(epoch: Term, group: Term, segment: Term) -> Transition:
    """A segment's promise becomes durable (segment/fence.rs)."""
    return Transition(
        {"rises": Segment.promised(group, segment) <= epoch},
        assign((group, segment), {Segment.promised: epoch}),
    )


@ACTIONS.define()
def respond(epoch: Term, group: Term, segment: Term, anchor_lsn: Term) -> Transition:
    """A segment sends the seal response that the writer will use (segment/fence.rs)."""
    promised = Segment.promised(group, segment)
    vdl = Segment.vdl(group, segment)
    guards = {
        "recovers": epoch > 1,
        "is_sealing": not_(Writer.sealed(epoch)),
        "has_promised": if_else(Rule.fence_on_seal(), promised == epoch, promised <= epoch),
        "is_undamaged": given(Rule.damaged_abstains(), then=not_(Segment.damaged(group, segment))),
        "anchor_within_vdl": anchor_lsn <= vdl,
        "anchor_held": any_of(anchor_lsn == 0, Segment.log(group, segment, anchor_lsn)),
        "anchor_is_last": forall(
            lambda lsn: given(Segment.log(group, segment, lsn), lsn <= vdl, then=lsn <= anchor_lsn)
        ),
    }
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
    is_forced=Symbol(Sort.GROUP),
    forced_formula=Symbol(Sort.GROUP, result=Sort.FORMULA),
)
def finish_seal(
    epoch: Term,
    voters: Symbol,
    found_epoch: Symbol,
    found_number: Symbol,
    is_forced: Symbol,
    forced_formula: Symbol,
) -> Transition:
    """Each group has a read quorum of the newest membership found (`sealed` in recovery.rs).

    In a group that `is_forced`, the voters are the survivors of a forced rebuild (era.rs).
    """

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

    def enters_era(group: Term, first_epoch: Term) -> Term:
        responded = has_responded(epoch, group, found_epoch(group))
        return given(
            Rule.enter_era_on_quorum(),
            not_(is_forced(group)),
            STARTS_ERA(first_epoch),
            found_epoch(group) < first_epoch,
            first_epoch <= epoch,
            then=all_of(
                on_write_quorum(Membership.quorums(*found(group)), responded),
                on_write_quorum(Membership.before(*found(group)), responded),
            ),
        )

    def resumes_rebuild(group: Term) -> Term:
        return given(
            Rule.resume_in_new_era(),
            Quorums.forced(Membership.quorums(*found(group))),
            STARTS_ERA(found_epoch(group)),
            not_(STARTS_ERA(epoch)),
            then=on_all(
                voters(group),
                lambda segment: Response.history(epoch, group, segment) == found_epoch(group),
            ),
        )

    def rebuilds_on_survivors(group: Term) -> Term:
        formula = forced_formula(group)
        return given(
            is_forced(group),
            then=all_of(
                Rule.gossip_above_promise(),
                given(Rule.rebuild_starts_era(), then=STARTS_ERA(epoch)),
                Quorums.forced(formula),
                needs_all(formula, voters(group)),
                intersect(voters(group), voters(group)),
            ),
        )

    def rebuilds_on_one_side(group: Term, other_epoch: Term) -> Term:
        """The operator's duty: two rebuilds share a survivor, unless one follows the other."""
        return given(
            Rule.rebuild_on_one_side(),
            is_forced(group),
            Writer.sealed(other_epoch),
            Membership.rebuild(other_epoch, group) == other_epoch,
            then=any_of(
                intersect(voters(group), Writer.voters(other_epoch, group)),
                opened_between(other_epoch, found_epoch(group)),
                opened_between(epoch, Membership.found_epoch(other_epoch, group)),
            ),
        )

    def adopted(field: Symbol) -> Predicate:
        return lambda group, _: if_else(
            is_forced(group), forced_formula(group), field(*found(group))
        )

    guards = {
        "recovers": epoch > 1,
        "is_sealing": not_(Writer.sealed(epoch)),
        "has_read_quorum": forall(has_read_quorum),
        "voters_responded": forall(voter_responded),
        "enters_era_on_write_quorum": forall(enters_era),
        "resumes_rebuild_in_new_era": forall(resumes_rebuild),
        "rebuilds_on_survivors": forall(rebuilds_on_survivors),
        "rebuilds_on_one_side": forall(rebuilds_on_one_side),
    }
    updates = assign(
        (epoch,),
        {
            Writer.sealed: True,
            Writer.voters: voters,
            Membership.quorums: adopted(Membership.quorums),
            Membership.before: adopted(Membership.before),
            Membership.rebuild: lambda group: if_else(
                is_forced(group), epoch, Membership.rebuild(found_epoch(group), group)
            ),
            Membership.found_epoch: found_epoch,
            Membership.found_number: found_number,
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
    cut_epoch: Term,
) -> Transition:
    """The recovery decision (`choose` and `next_history` in recovery.rs).

    `complete` is the set of records that the walk may use. The new history may be shortened at
    `cut_epoch` (truncation/shortening.rs).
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

    guards = {
        "is_sealed": Writer.sealed(epoch),
        "is_undecided": not_(Writer.chosen(epoch)),
        "newest_history": is_highest(Response.history, parent),
        "highest_vdl": is_highest(Response.vdl, known_vdl),
        "counts_all_complete": forall(complete_within_scl),
        "counts_only_reported": forall(
            lambda lsn: given(
                complete(lsn), then=exists(lambda group, segment: found(group, segment, lsn))
            )
        ),
        "vcl_ends_chain": chain_ends(complete, Record.prev_volume, known_vdl, vcl),
        # The recovery point is the last consistency point at or below the VCL.
        "keeps_known_vdl": known_vdl <= recovery_lsn,
        "recovers_at_cpl": any_of(recovery_lsn == known_vdl, is_candidate(recovery_lsn)),
        "recovers_at_last_cpl": forall(
            lambda lsn: given(is_candidate(lsn), then=lsn <= recovery_lsn)
        ),
        # Each group ends at its last record at or below the recovery point.
        "ends_reported": forall(
            lambda group: all_of(
                ends(group) <= recovery_lsn,
                any_of(
                    ends(group) == 0, exists(lambda segment: found(group, segment, ends(group)))
                ),
            )
        ),
        "ends_are_last": forall(
            lambda lsn: given(
                complete(lsn), lsn <= recovery_lsn, then=lsn <= ends(Record.group(lsn))
            )
        ),
        "cut_in_history": all_of(Writer.cut(parent) <= cut_epoch, cut_epoch <= parent),
        "cut_at_opened": given(Rule.cut_at_opened(), then=Writer.opened(cut_epoch)),
    }
    through = maximum(recovery_lsn, Writer.through(parent)) + LAL()
    updates = assign(
        (epoch,),
        {
            Writer.chosen: True,
            Writer.after: recovery_lsn,
            Writer.through: through,
            Writer.tail: recovery_lsn,
            Writer.end: ends,
            Writer.recovered: ends,
            Writer.cut: cut_epoch,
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
        # A segment from before the cut cannot tell which records are annulled.
        stays = if_else(
            Segment.history(group, segment) >= Writer.cut(epoch),
            kept(epoch, lsn),
            lsn <= Segment.base(group, segment),
        )
        return all_of(Segment.log(group, segment, lsn), stays)

    is_readable = all_of(
        Segment.damaged(group, segment), epoch <= Segment.mark_history(group, segment)
    )
    guards = {
        "history_chosen": Writer.chosen(epoch),
        "number_natural": number >= 0,
        "membership_proposed": number <= Membership.latest(epoch, group),
        "is_not_older": not_newer(
            Segment.history(group, segment), Segment.number(group, segment), epoch, number
        ),
        "is_not_fenced": given(
            Rule.gossip_above_promise(),
            then=any_of(Segment.promised(group, segment) <= epoch, is_readable),
        ),
        "scl_ends_chain": chain_ends(log, Record.prev_group, 0, scl),
    }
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
    guards = {
        "is_written": Record.written(lsn),
        "in_group": Record.group(lsn) == group,
        "has_history": Record.epoch(lsn) <= history,
        "is_not_annulled": given(Rule.filter_gossip(), then=kept(history, lsn)),
        "scl_ends_chain": chain_ends(log, Record.prev_group, Segment.scl(group, segment), scl),
    }
    updates = [
        *assign((group, segment, lsn), {Segment.log: True}),
        *assign((group, segment), {Segment.scl: scl}),
    ]
    return Transition(guards, updates)


@ACTIONS.define()
def shed(group: Term, segment: Term, lsn: Term) -> Transition:
    """A storage node that is short of memory drops a record above a gap."""
    return Transition(
        {
            "above_gap": lsn > Segment.scl(group, segment),
            "above_base": lsn > Segment.base(group, segment),
        },
        assign((group, segment, lsn), {Segment.log: False}),
    )


@ACTIONS.define()
def learn_vdl(group: Term, segment: Term, epoch: Term, vdl: Term) -> Transition:
    """A segment receives a VDL, or falls back to an earlier one in a restart."""
    return Transition(
        {
            "is_announced": Writer.announced(epoch, vdl),
            "has_history": epoch <= Segment.history(group, segment),
            "covers_base": vdl >= Segment.base(group, segment),
        },
        assign((group, segment), {Segment.vdl: vdl, Ghost.announcer: epoch}),
    )


@ACTIONS.define()
def collect(group: Term, segment: Term, base_lsn: Term) -> Transition:
    """A segment discards superseded versions (segment/collect.rs).

    To copy a peer's base is to store all records up to it, and then to collect.
    """

    def discarded(lsn: Term) -> Term:
        return any_of(
            Segment.discarded(group, segment, lsn),
            all_of(
                Segment.log(group, segment, lsn), exists(supersedes(group, segment, lsn, base_lsn))
            ),
        )

    guards = {
        "rises": base_lsn >= Segment.base(group, segment),
        "within_vdl": given(Rule.collect_below_vdl(), then=base_lsn <= Segment.vdl(group, segment)),
    }
    return Transition(
        guards, assign((group, segment), {Segment.base: base_lsn, Segment.discarded: discarded})
    )


@ACTIONS.define()
def damage(
    group: Term, segment: Term, mark_epoch: Term, mark_number: Term, mark_scl: Term
) -> Transition:
    """A segment loses all but its promise and a high-water mark (floor.rs).

    What is still readable returns through `adopt`, `store`, `learn_vdl` and `collect`.
    """
    own = (group, segment)

    def covers(history: Symbol, number: Symbol, scl: Symbol) -> Term:
        return all_of(
            not_newer(history(*own), number(*own), mark_epoch, mark_number), scl(*own) <= mark_scl
        )

    guards = {
        "mark_covers_state": covers(Segment.history, Segment.number, Segment.scl),
        "mark_is_not_fenced": any_of(
            mark_epoch == Segment.history(*own),
            all_of(Segment.damaged(*own), mark_epoch == Segment.mark_history(*own)),
            mark_epoch >= Segment.promised(*own),
        ),
        "mark_covers_earlier_mark": given(
            Segment.damaged(*own),
            then=covers(Segment.mark_history, Segment.mark_number, Segment.mark_scl),
        ),
    }
    updates = assign(
        own,
        {
            Segment.history: 1,
            Segment.number: 0,
            Segment.log: False,
            Segment.scl: 0,
            Segment.vdl: 0,
            Segment.base: 0,
            Segment.discarded: False,
            Segment.damaged: True,
            Segment.mark_history: mark_epoch,
            Segment.mark_number: mark_number,
            Segment.mark_scl: mark_scl,
            Ghost.announcer: 1,
        },
    )
    return Transition(guards, updates)


@ACTIONS.define()
def repair(group: Term, segment: Term) -> Transition:
    """A damaged segment regains its vote (`repair` in image.rs, `Floor::needed`)."""
    own = (group, segment)
    history, scl, mark = Segment.history(*own), Segment.scl(*own), Segment.mark_scl(*own)
    has_membership = not_newer(
        Segment.mark_history(*own), Segment.mark_number(*own), history, Segment.number(*own)
    )
    has_records = any_of(
        scl >= mark,
        all_of(mark <= Writer.through(history), scl >= Writer.recovered(history, group)),
    )
    guards = {
        "has_membership": given(Rule.repair_membership(), then=has_membership),
        "has_records": given(Rule.repair_records(), then=has_records),
    }
    return Transition(guards, assign(own, {Segment.damaged: False}))


@ACTIONS.define()
def acknowledge(epoch: Term, group: Term, segment: Term) -> Transition:
    """A segment sends its SCL and membership number (`acknowledge` in segment.rs)."""
    guards = {
        "has_promised": Segment.promised(group, segment) == epoch,
        "has_history": given(
            Rule.ack_installed_only(), then=Segment.history(group, segment) == epoch
        ),
    }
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

    guards = {
        "is_chosen": Writer.chosen(epoch),
        "is_not_open": not_(Writer.opened(epoch)),
        "complete_on_quorum": forall(is_complete),
        "installed_on_previous": given(
            Rule.install_on_both(), then=forall(is_installed_on_previous)
        ),
    }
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
def write(epoch: Term, group: Term, lsn: Term, is_cpl: Term, vdl: Term, page: Term) -> Transition:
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
                Record.page: page,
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
    return Transition({"may_allocate": may_allocate(epoch, lsn, vdl)}, updates)


@ACTIONS.define()
def advance_pgcl(epoch: Term, group: Term, lsn: Term) -> Transition:
    """Acknowledgements count under the previous formula until a step settles (writer/open.rs)."""
    formula = Membership.before(epoch, group, Membership.latest(epoch, group))
    return Transition(
        {
            "is_open": Writer.opened(epoch),
            "rises": lsn >= Writer.pgcl(epoch, group),
            "on_quorum": on_quorum(epoch, group, formula, lsn),
        },
        assign((epoch, group), {Writer.pgcl: lsn}),
    )


@ACTIONS.define()
def announce(epoch: Term, vdl: Term) -> Transition:
    """A writer acknowledges a commit to its client (`advance` in writer/open.rs)."""
    guards = {
        "is_written": Record.written(vdl),
        "is_own": Record.epoch(vdl) == epoch,
        "is_cpl": Record.is_cpl(vdl),
        "is_durable": forall(
            lambda lsn: given(
                Record.written(lsn),
                Record.epoch(lsn) == epoch,
                lsn <= vdl,
                then=lsn <= Writer.pgcl(epoch, Record.group(lsn)),
            )
        ),
    }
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
        {
            "is_open": Writer.opened(epoch),
            "last_step_durable": given(Rule.step_durable(), then=is_durable),
        },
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
    guards = {
        **proposal.guards,
        "is_settled": is_settled,
        "differs": formula != old,
        "quorums_intersect": Quorums.follows(formula, old),
        "caught_up": any_of(keeps_reads, may_finish),
    }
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
