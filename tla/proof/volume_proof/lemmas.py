"""What the invariant implies within one state. A mistake here can only make the proof fail.

Each function that takes a `Proof` starts from a counterexample to its lemma.
"""

from .invariant import BASICS, live_in_group
from .logic import Predicate, Term, all_of, any_of, exists, forall, given, if_else, not_
from .predicates import kept, stored, voter_holds, votes
from .prover import Argument, Proof
from .state import LAL, Acked, Ghost, Membership, Quorums, Record, Response, Writer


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


def obtain_parent(proof: Proof, epoch: Term, *_: Term) -> Term:
    return proof.obtain(
        lambda parent: Ghost.parent(epoch, parent),
        f"{BASICS} has_parent announced_cpl annuls_older",
    )


def adopts_recent(epoch: Term, opened_epoch: Term, group: Term) -> Term:
    def adopts(number: Term) -> Term:
        return all_of(
            number >= 0,
            Membership.quorums(epoch, group, 0) == Membership.quorums(opened_epoch, group, number),
            Membership.before(epoch, group, 0) == Membership.before(opened_epoch, group, number),
        )

    latest = Membership.latest(opened_epoch, group)
    return any_of(adopts(latest), adopts(latest - 1))


def recent(epoch: Term, opened_epoch: Term, group: Term) -> Term:
    """A recovery adopts one of the last two memberships of the last opened epoch below it."""
    return given(
        Writer.sealed(epoch),
        is_last_opened(opened_epoch, epoch),
        then=adopts_recent(epoch, opened_epoch, group),
    )


def prove_recent(proof: Proof, epoch: Term, _opened_epoch: Term, group: Term) -> None:
    found = Ghost.found_epoch(epoch, group)
    number = Ghost.found_number(epoch, group)
    formula = Membership.quorums(epoch, group, 0)
    latest = Membership.latest(found, group)
    proof.have(
        all_of(
            Writer.chosen(found),
            found >= 1,
            found < epoch,
            number >= 0,
            number <= latest,
            formula == Membership.quorums(found, group, number),
            Membership.before(epoch, group, 0) == Membership.before(found, group, number),
            Quorums.reads(formula, Writer.voters(epoch, group)),
            Quorums.follows(formula, formula),
        ),
        "phases adopted follows_itself",
    )
    # No voter has the next membership, so it is not durable and has no successor.
    proof.have(
        forall(
            lambda segment: given(
                votes(epoch, group, segment), then=Acked.number(found, group, segment) <= number
            )
        ),
        "voter_responded response_current",
    )
    proof.have(not_(stored(found, group, formula, number + 1)), "follows_intersects")
    proof.have(number + 1 >= latest, "superseded")
    # An epoch that never opened only passes on what it adopted.
    origin = proof.greatest_below(found + 1, Writer.opened)
    successor = proof.least_above(found, Writer.opened)
    proof.have(all_of(Writer.opened(origin), origin <= found), "first_epoch")
    proof.have(any_of(origin == found, is_last_opened(origin, found)))
    proof.have(
        any_of(origin == found, all_of(Writer.sealed(found), number == 0)),
        "first_epoch phases latest_number",
    )
    proof.have(any_of(origin == found, adopts_recent(found, origin, group)))
    proof.have(any_of(number == latest, number == latest - 1))
    proof.have(adopts_recent(epoch, origin, group))
    # So another epoch opened in between, and its install must have reached a voter.
    proof.have(
        all_of(
            Writer.opened(successor),
            found < successor,
            successor < epoch,
            adopts_recent(successor, origin, group),
        ),
        "first_epoch phases",
    )
    proof.have(
        any_of(
            Quorums.follows(formula, Membership.quorums(successor, group, 0)),
            Quorums.follows(formula, Membership.before(successor, group, 0)),
        ),
        "phases steps_intersect steps_linked",
    )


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
    proof.have(adopts_recent(epoch, opened_epoch, group), "Recent")


def newest(epoch: Term, parent: Term, older_epoch: Term) -> Term:
    """A recovery finds a history at least as new as that of every opened epoch below it."""
    return given(
        Ghost.parent(epoch, parent),
        Writer.opened(older_epoch),
        older_epoch < epoch,
        then=older_epoch <= parent,
    )


def prove_newest(proof: Proof, epoch: Term, *_: Term) -> None:
    any_group = Record.group(0)
    proof.obtain(
        voter_at_pgcl(epoch, proof.greatest_below(epoch, Writer.opened), any_group),
        "phases parent_order Meets",
    )


def keeps(epoch: Term, older_epoch: Term, vdl: Term) -> Term:
    """A recovery keeps every VDL that an older epoch announces."""
    return given(
        Writer.chosen(epoch),
        Writer.announced(older_epoch, vdl),
        older_epoch < epoch,
        then=all_of(vdl <= Writer.after(epoch), any_of(vdl == 0, Ghost.live(epoch, vdl))),
    )


def finds(epoch: Term, older_epoch: Term, vdl: Term, lsn: Term) -> Term:
    """A voter holds each record up to such a VDL."""
    return given(
        Writer.sealed(epoch),
        Writer.announced(older_epoch, vdl),
        older_epoch < epoch,
        Ghost.live(older_epoch, lsn),
        lsn <= vdl,
        then=exists(lambda segment: voter_holds(epoch, segment, lsn)),
    )


def finds_if_kept(epoch: Term, older_epoch: Term, vdl: Term, lsn: Term) -> Term:
    """One half of the mutual induction between `finds` and `keeps`."""
    kept_so_far = forall(
        lambda other_epoch, opened_epoch, other_vdl: given(
            other_epoch < epoch, then=keeps(other_epoch, opened_epoch, other_vdl)
        )
    )
    return given(kept_so_far, then=finds(epoch, older_epoch, vdl, lsn))


def prove_link_to_scl(
    proof: Proof, history: Term, group: Term, scl: Term, lsn: Term, using: str
) -> None:
    """If `lsn` is above the SCL, some record of the history up to `lsn` links to the SCL."""
    following = proof.least_above(scl, lambda other_lsn: live_in_group(history, group, other_lsn))
    proof.have(
        all_of(
            Ghost.live(history, lsn),
            live_in_group(history, group, following),
            scl < following,
            following <= lsn,
        ),
        using,
    )
    proof.have(any_of(scl == 0, live_in_group(history, group, scl)), using)
    proof.have(Record.prev_group(following) == scl, f"{BASICS} group_link group_gapless")


def prove_finds_if_kept(proof: Proof, epoch: Term, older_epoch: Term, vdl: Term, lsn: Term) -> None:
    opened_epoch = proof.greatest_below(epoch, Writer.opened)
    group = Record.group(lsn)
    covering_vdl = if_else(opened_epoch == older_epoch, vdl, Writer.after(opened_epoch))
    proof.have(
        all_of(
            is_last_opened(opened_epoch, epoch),
            Writer.announced(opened_epoch, covering_vdl),
            Ghost.live(opened_epoch, covering_vdl),
            Ghost.live(opened_epoch, lsn),
            lsn <= covering_vdl,
        ),
        f"{BASICS} announced_cpl log_matching",
    )
    segment = proof.obtain(voter_at_pgcl(epoch, opened_epoch, group), "Meets")
    history = Response.history(epoch, group, segment)
    proof.have(
        all_of(
            Response.sent(epoch, group, segment),
            history < epoch,
            lsn <= Acked.scl(opened_epoch, group, segment),
        ),
        "voter_responded response_state announced_durable",
    )
    proof.have(
        forall(
            lambda other_lsn: given(
                live_in_group(opened_epoch, group, other_lsn),
                other_lsn <= lsn,
                then=Response.log(epoch, group, segment, other_lsn),
            )
        ),
        f"{BASICS} response_kept log_matching",
    )
    prove_link_to_scl(
        proof,
        history,
        group,
        Response.scl(epoch, group, segment),
        lsn,
        "response_state response_log",
    )


def prove_keeps(proof: Proof, epoch: Term, older_epoch: Term, vdl: Term) -> None:
    parent = obtain_parent(proof, epoch)
    proof.have(
        all_of(Ghost.live(parent, vdl), Ghost.live(older_epoch, vdl), Record.is_cpl(vdl)),
        f"{BASICS} announced_cpl recovery_point parent_order Newest",
    )
    # The walk stopped below the VDL, although a voter holds the next record.
    proof.have(vdl > Ghost.vcl(epoch), "inherits_log last_cpl")
    following = proof.least_above(Ghost.vcl(epoch), lambda lsn: Ghost.live(parent, lsn))
    proof.have(
        Record.prev_volume(following) == Ghost.vcl(epoch),
        f"{BASICS} parent_order volume_link volume_gapless",
    )
    proof.have(
        all_of(Ghost.live(older_epoch, following), Writer.sealed(epoch)),
        "log_matching parent_order phases",
    )
    proof.obtain(lambda segment: voter_holds(epoch, segment, following), "phases FindsIfKept")


def rises(epoch: Term, older_epoch: Term) -> Term:
    """A truncation range ends at least the LAL above that of any older opened epoch."""
    return given(
        Writer.chosen(epoch),
        Writer.opened(older_epoch),
        older_epoch < epoch,
        then=Writer.through(older_epoch) + LAL() <= Writer.through(epoch),
    )


def covers(epoch: Term, lsn: Term) -> Term:
    """No older epoch writes above the end of a truncation range."""
    return given(
        Writer.chosen(epoch),
        Record.written(lsn),
        Record.epoch(lsn) < epoch,
        then=lsn <= Writer.through(epoch),
    )


def ranges(epoch: Term, lsn: Term) -> Term:
    """The truncation ranges describe exactly the ideal log."""
    return given(
        Writer.chosen(epoch),
        Record.written(lsn),
        Record.epoch(lsn) <= epoch,
        then=Ghost.live(epoch, lsn) == kept(epoch, lsn),
    )


def prove_lemmas(proof: Proof) -> None:
    proof.lemma(
        "Recent",
        recent,
        Argument(
            f"{BASICS} installed installed_before follows_intersects voter_responded "
            "response_current",
            prove_recent,
            induction=True,
        ),
    )
    proof.lemma("Meets", meets, Argument(f"{BASICS} adopted pgcl_readable", prove_meets))
    proof.lemma(
        "Newest",
        newest,
        Argument(
            f"{BASICS} parent_order parent_newest voter_responded response_current pgcl_natural",
            prove_newest,
        ),
    )
    proof.lemma(
        "FindsIfKept",
        finds_if_kept,
        Argument(f"{BASICS} response_log log_matching", prove_finds_if_kept),
    )
    proof.lemma("Keeps", keeps, Argument(f"{BASICS} walk_complete", prove_keeps, induction=True))
    proof.lemma("Finds", finds, Argument(f"{BASICS} FindsIfKept Keeps"))
    proof.lemma(
        "Rises", rises, Argument(f"{BASICS} parent_order Newest", obtain_parent, induction=True)
    )
    proof.lemma("Covers", covers, Argument(f"{BASICS} allocation_limit recovery_point Keeps Rises"))
    proof.lemma(
        "Ranges",
        ranges,
        Argument(
            f"{BASICS} parent_order inherits_log inherits_ranges annuls_older Covers Newest",
            obtain_parent,
            induction=True,
        ),
    )


def prove_commit_live(proof: Proof, _epoch: Term, older_epoch: Term, _vdl: Term, lsn: Term) -> None:
    proof.have(Ghost.live(older_epoch, lsn), f"{BASICS} announced_cpl Ranges")


THEOREM_ARGUMENTS = {
    "NothingLost": Argument(f"{BASICS} announced_cpl log_matching Keeps Ranges", prove_commit_live),
    "Held": Argument(f"{BASICS} Finds", prove_commit_live),
    "Fenced": Argument(
        f"{BASICS} Finds late_sealed voter_responded response_log", prove_commit_live
    ),
    "NoResurrection": Argument(
        f"{BASICS} parent_order inherits_ranges Newest", obtain_parent, induction=True
    ),
    "UniqueLsns": Argument(f"{BASICS} recovery_point Covers Keeps Rises"),
    "Atomic": Argument("recovery_point"),
}
