"""Why a recovery's voters meet the last opened epoch. A mistake here can only fail the proof.

An epoch that never opens passes on the membership that it found, or a forced one. So each recovery
has an *origin*: the last opened epoch in that chain. The lemmas up to `NoSkip` describe the chain,
given that no lower recovery has skipped an opened epoch.
"""

from .invariant import adopted, is_rebuild, rebuilds_meet
from .logic import Predicate, Term, all_of, any_of, exists, forall, given, if_else, not_
from .predicates import (
    has_responded,
    intersect,
    on_all,
    on_write_quorum,
    reached,
    stored,
    votes,
    within,
)
from .prover import Argument, Proof
from .state import STARTS_ERA, Acked, Membership, Quorums, Response, Writer

found_by = Membership.found_epoch
rebuild_of = Membership.rebuild


def is_last_opened(opened_epoch: Term, epoch: Term) -> Term:
    return all_of(
        Writer.opened(opened_epoch),
        opened_epoch < epoch,
        forall(
            lambda older_epoch: given(
                Writer.opened(older_epoch), older_epoch < epoch, then=older_epoch <= opened_epoch
            )
        ),
    )


def no_skip(epoch: Term, opened_epoch: Term, group: Term) -> Term:
    """A recovery finds a membership at least as new as that of every opened epoch below it."""
    return given(
        Writer.sealed(epoch),
        Writer.opened(opened_epoch),
        opened_epoch < epoch,
        then=opened_epoch <= found_by(epoch, group),
    )


def has_origin(epoch: Term, origin: Term, group: Term) -> Term:
    return all_of(
        Writer.sealed(epoch),
        is_last_opened(origin, found_by(epoch, group) + 1),
        forall(
            lambda older_epoch, opened_epoch: given(
                older_epoch < epoch, then=no_skip(older_epoch, opened_epoch, group)
            )
        ),
    )


def in_recent(origin: Term, group: Term, condition: Predicate) -> Term:
    """`condition` holds for the formulas of one of the origin's last two memberships."""
    latest = Membership.latest(origin, group)
    return any_of(
        *(
            all_of(
                number >= 0,
                condition(
                    Membership.quorums(origin, group, number),
                    Membership.before(origin, group, number),
                ),
            )
            for number in (latest, latest - 1)
        )
    )


def adopts_recent(epoch: Term, origin: Term, group: Term) -> Term:
    return in_recent(
        origin,
        group,
        lambda formula, before: all_of(
            Membership.quorums(epoch, group, 0) == formula,
            Membership.before(epoch, group, 0) == before,
        ),
    )


def recent_voters(epoch: Term, origin: Term, group: Term) -> Predicate:
    """Selects the read quorums of the origin's last two memberships among the voters."""
    return lambda quorum: all_of(
        in_recent(origin, group, lambda formula, _: Quorums.reads(formula, quorum)),
        within(quorum, Writer.voters(epoch, group)),
    )


def finds_late_number(epoch: Term, group: Term) -> Term:
    """No voter has the next membership, so that is not durable and has no successor."""
    latest = Membership.latest(found_by(epoch, group), group)
    return given(Writer.sealed(epoch), then=Membership.found_number(epoch, group) + 1 >= latest)


def unfold_seal(proof: Proof, epoch: Term, group: Term) -> None:
    proof.have(all_of(adopted(epoch, group), found_by(epoch, group) >= 1), "phases adopted")


def prove_late_number(proof: Proof, epoch: Term, group: Term) -> None:
    found, number = found_by(epoch, group), Membership.found_number(epoch, group)
    formula = Membership.quorums(found, group, number)
    unfold_seal(proof, epoch, group)
    proof.have(Quorums.follows(formula, formula), "follows_itself")
    proof.have(
        on_all(
            Writer.voters(epoch, group),
            lambda segment: Acked.number(found, group, segment) <= number,
        ),
        "voter_responded response_current",
    )
    proof.have(not_(stored(found, group, formula, number + 1)), "follows_intersects")


def step_back(proof: Proof, epoch: Term, origin: Term, group: Term, *_: Term) -> None:
    """The epoch that a recovery found is its origin, or has the same origin."""
    found, number = found_by(epoch, group), Membership.found_number(epoch, group)
    latest = Membership.latest(found, group)
    unfold_seal(proof, epoch, group)
    proof.have(any_of(number == latest, number == latest - 1), "LateNumber")
    proof.have(rebuild_of(found, group) <= found, "rebuild_origin")
    proof.have(
        any_of(origin == found, all_of(Writer.sealed(found), number == 0)),
        "first_epoch phases latest_number",
    )
    proof.have(any_of(origin == found, found_by(found, group) < found), "adopted")
    proof.have(any_of(origin == found, has_origin(found, origin, group)))


def recent(epoch: Term, origin_epoch: Term, group: Term) -> Term:
    """A recovery adopts one of its origin's last two memberships, or a rebuild since."""
    rebuild = rebuild_of(epoch, group)
    return given(
        has_origin(epoch, origin_epoch, group),
        then=if_else(
            rebuild <= origin_epoch,
            adopts_recent(epoch, origin_epoch, group),
            Membership.quorums(epoch, group, 0) == Membership.quorums(rebuild, group, 0),
        ),
    )


def survivors_vote(epoch: Term, origin_epoch: Term, group: Term) -> Term:
    """A recovery that finds a rebuild since its origin hears from all survivors."""
    rebuild = rebuild_of(found_by(epoch, group), group)
    return given(
        has_origin(epoch, origin_epoch, group),
        rebuild > origin_epoch,
        then=within(Writer.voters(rebuild, group), Writer.voters(epoch, group)),
    )


def step_to_rebuild(proof: Proof, epoch: Term, origin: Term, group: Term) -> None:
    """A rebuild in the chain has the same origin too."""
    step_back(proof, epoch, origin, group)
    rebuild = rebuild_of(found_by(epoch, group), group)
    proof.have(recent(found_by(epoch, group), origin, group), "Recent")
    proof.have(any_of(rebuild <= origin, is_rebuild(rebuild, group)), "phases rebuild_origin")
    proof.have(
        any_of(rebuild <= origin, all_of(rebuild > 1, found_by(rebuild, group) < rebuild)),
        "phases adopted",
    )
    proof.have(any_of(rebuild <= origin, has_origin(rebuild, origin, group)))


def reads_recent(epoch: Term, origin_epoch: Term, group: Term) -> Term:
    """Either way, its voters include a read quorum of one of those two memberships."""
    return given(
        has_origin(epoch, origin_epoch, group),
        then=exists(recent_voters(epoch, origin_epoch, group)),
    )


def prove_reads_recent(proof: Proof, epoch: Term, origin: Term, group: Term) -> None:
    step_to_rebuild(proof, epoch, origin, group)
    rebuild = rebuild_of(found_by(epoch, group), group)
    proof.have(rebuild > origin)
    proof.have(within(Writer.voters(rebuild, group), Writer.voters(epoch, group)), "SurvivorsVote")
    proof.obtain(recent_voters(rebuild, origin, group))


def entrant(origin: Term, group: Term, first: Term) -> Predicate:
    return lambda epoch: all_of(
        Writer.sealed(epoch),
        found_by(epoch, group) < first,
        first <= epoch,
        rebuild_of(epoch, group) <= origin,
        adopts_recent(epoch, origin, group),
    )


def crosses(epoch: Term, origin_epoch: Term, group: Term, first_epoch: Term) -> Term:
    """In a chain without a rebuild, some recovery has carried the membership past each epoch."""
    return given(
        has_origin(epoch, origin_epoch, group),
        rebuild_of(epoch, group) <= origin_epoch,
        origin_epoch < first_epoch,
        first_epoch <= epoch,
        then=exists(entrant(origin_epoch, group, first_epoch)),
    )


def prove_crosses(proof: Proof, epoch: Term, origin: Term, group: Term, first: Term) -> None:
    step_back(proof, epoch, origin, group)
    proof.have(adopts_recent(epoch, origin, group), "Recent")
    proof.have(first <= found_by(epoch, group))
    proof.obtain(entrant(origin, group, first))


def witness_of_rebuild(epoch: Term, origin: Term, group: Term) -> Predicate:
    """Selects the recoveries to which all survivors reported the rebuild from an era's start."""

    def condition(witness_epoch: Term) -> Term:
        first = found_by(witness_epoch, group)
        return all_of(
            STARTS_ERA(first),
            origin < first,
            first < epoch,
            rebuild_of(first, group) > origin,
            on_all(
                Writer.voters(rebuild_of(epoch, group), group),
                lambda segment: all_of(
                    Response.sent(witness_epoch, group, segment),
                    Response.history(witness_epoch, group, segment) == first,
                ),
            ),
        )

    return condition


def takes_effect(epoch: Term, origin_epoch: Term, group: Term) -> Term:
    """A rebuild is passed on within an era only after it has reached all survivors."""
    return given(
        has_origin(epoch, origin_epoch, group),
        rebuild_of(epoch, group) > origin_epoch,
        not_(STARTS_ERA(epoch)),
        then=exists(witness_of_rebuild(epoch, origin_epoch, group)),
    )


def prove_takes_effect(proof: Proof, epoch: Term, origin: Term, group: Term) -> None:
    step_to_rebuild(proof, epoch, origin, group)
    found, rebuild = found_by(epoch, group), rebuild_of(epoch, group)
    proof.have(
        all_of(rebuild != epoch, Quorums.forced(Membership.quorums(epoch, group, 0))),
        "rebuild_formula",
    )
    proof.have(within(Writer.voters(rebuild, group), Writer.voters(epoch, group)), "SurvivorsVote")
    proof.have(
        given(STARTS_ERA(found), then=witness_of_rebuild(epoch, origin, group)(epoch)),
        "rebuild_resumed voter_responded",
    )
    proof.have(not_(STARTS_ERA(found)))
    proof.obtain(witness_of_rebuild(found, origin, group))


def overlap(epoch: Term, origin_epoch: Term, group: Term, quorum: Term) -> Term:
    """A recent read quorum meets the write quorums of a recent membership or of its predecessor."""
    return given(
        Writer.opened(origin_epoch),
        adopts_recent(epoch, origin_epoch, group),
        in_recent(origin_epoch, group, lambda formula, _: Quorums.reads(formula, quorum)),
        then=meets_writes(epoch, group, quorum),
    )


def meets_writes(epoch: Term, group: Term, quorum: Term) -> Term:
    def meets_all(formula: Term) -> Term:
        return forall(
            lambda write_quorum: given(
                Quorums.writes(formula, write_quorum), then=intersect(quorum, write_quorum)
            )
        )

    return any_of(
        meets_all(Membership.quorums(epoch, group, 0)),
        meets_all(Membership.before(epoch, group, 0)),
    )


def prove_no_skip(proof: Proof, epoch: Term, _opened_epoch: Term, group: Term) -> None:
    found = found_by(epoch, group)
    unfold_seal(proof, epoch, group)
    origin = proof.greatest_below(found + 1, Writer.opened)
    skipped = proof.least_above(found, Writer.opened)
    proof.have(has_origin(epoch, origin, group), "first_epoch phases")
    proof.have(
        all_of(
            Writer.opened(skipped),
            Writer.sealed(skipped),
            found < skipped,
            skipped < epoch,
            origin >= 1,
        ),
        "phases",
    )
    proof.have(is_last_opened(origin, skipped))
    proof.have(found_by(skipped, group) < skipped, "adopted")
    proof.have(has_origin(skipped, origin, group))
    proof.have(recent(skipped, origin, group), "Recent")
    voters = Writer.voters(epoch, group)
    proof.have(
        on_all(voters, lambda segment: Acked.scl(skipped, group, segment) < 0),
        "voter_responded response_current",
    )

    # An ordinary install would have reached a voter, so the skipped epoch completed a rebuild.
    rebuild = rebuild_of(skipped, group)
    survivors = Writer.voters(rebuild, group)
    quorum = proof.obtain(recent_voters(epoch, origin, group), "ReadsRecent")
    proof.have(not_(meets_writes(skipped, group, quorum)), "installed installed_before")
    proof.have(not_(adopts_recent(skipped, origin, group)), "Overlap")
    proof.have(rebuild > origin)
    is_witness = witness_of_rebuild(skipped, origin, group)
    witness = proof.obtain(
        lambda other_epoch: any_of(STARTS_ERA(skipped), is_witness(other_epoch)), "TakesEffect"
    )
    proof.have(all_of(rebuild <= skipped, is_rebuild(rebuild, group)), "rebuild_origin")
    proof.have(found_by(rebuild, group) < rebuild, "adopted")
    proof.have(has_origin(rebuild, origin, group))
    proof.have(reached(skipped, group, survivors, 0), "installed rebuild_formula")

    # Another rebuild would share a survivor, so this recovery has an ordinary membership.
    own = rebuild_of(epoch, group)
    proof.have(
        any_of(own <= origin, all_of(is_rebuild(own, group), any_of(own == epoch, own <= found))),
        "rebuild_origin",
    )
    proof.have(any_of(own <= origin, found_by(own, group) <= found), "adopted")
    proof.have(any_of(own <= origin, within(Writer.voters(own, group), voters)), "SurvivorsVote")
    proof.instantiate("rebuilds_meet", rebuilds_meet(own, rebuild, group))
    proof.have(any_of(own <= origin, intersect(Writer.voters(own, group), survivors)))
    proof.have(own <= origin)

    # That entered the rebuild's era with a write quorum, in which a survivor lacked the rebuild.
    first = if_else(STARTS_ERA(skipped), skipped, found_by(witness, group))
    proof.have(all_of(STARTS_ERA(first), origin < first, first <= skipped))
    proof.instantiate("Crosses", crosses(epoch, origin, group, first))
    entered = proof.obtain(entrant(origin, group, first))
    responded = has_responded(entered, group, found_by(entered, group))
    for field in Membership.quorums, Membership.before:
        proof.have(on_write_quorum(field(entered, group, 0), responded), "era_entered")
    quorum = proof.obtain(recent_voters(rebuild, origin, group), "ReadsRecent")
    proof.have(meets_writes(entered, group, quorum), "Overlap")
    proof.obtain(lambda segment: all_of(votes(rebuild, group, segment), responded(segment)))


def voter_at_pgcl(epoch: Term, opened_epoch: Term, group: Term) -> Predicate:
    return lambda segment: all_of(
        votes(epoch, group, segment),
        Acked.scl(opened_epoch, group, segment) >= Writer.pgcl(opened_epoch, group),
    )


def meets(epoch: Term, opened_epoch: Term, group: Term) -> Term:
    """A voter has acknowledged the last opened epoch's PGCL. No later lemma mentions quorums."""
    return given(
        Writer.sealed(epoch),
        is_last_opened(opened_epoch, epoch),
        then=exists(voter_at_pgcl(epoch, opened_epoch, group)),
    )


def prove_meets(proof: Proof, epoch: Term, opened_epoch: Term, group: Term) -> None:
    unfold_seal(proof, epoch, group)
    proof.have(has_origin(epoch, opened_epoch, group), "NoSkip")
    proof.obtain(recent_voters(epoch, opened_epoch, group), "ReadsRecent")


def prove_quorum_lemmas(proof: Proof) -> None:
    proof.lemma("LateNumber", finds_late_number, Argument("superseded", prove_late_number))
    proof.lemma("Recent", recent, Argument("", step_back, induction=True))
    proof.lemma("SurvivorsVote", survivors_vote, Argument("rebuild_formula", step_to_rebuild))
    proof.lemma("ReadsRecent", reads_recent, Argument("", prove_reads_recent, induction=True))
    proof.lemma("Crosses", crosses, Argument("", prove_crosses, induction=True))
    proof.lemma("TakesEffect", takes_effect, Argument("", prove_takes_effect, induction=True))
    proof.lemma(
        "Overlap",
        overlap,
        Argument("phases steps_intersect steps_linked follows_itself follows_intersects"),
    )
    proof.lemma(
        "NoSkip",
        no_skip,
        Argument("response_current responses_agree rebuild_formula", prove_no_skip, induction=True),
    )
    proof.lemma("Meets", meets, Argument("pgcl_readable", prove_meets))
