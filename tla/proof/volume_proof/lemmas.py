"""What the invariant implies within one state. A mistake here can only make the proof fail.

Each function that takes a `Proof` starts from a counterexample to its lemma.
"""

from .invariant import BASICS, live_in_group
from .logic import Term, all_of, any_of, exists, forall, given, if_else
from .predicates import kept, supersedes, voter_holds
from .prover import Argument, Proof
from .quorum_lemmas import is_last_opened, prove_quorum_lemmas, voter_at_pgcl
from .state import LAL, Acked, Ghost, Record, Response, Segment, Writer


def obtain_parent(proof: Proof, epoch: Term, *_: Term) -> Term:
    return proof.obtain(
        lambda parent: Ghost.parent(epoch, parent),
        f"{BASICS} has_parent announced_cpl annuls_older",
    )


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


def current_voter_holds(epoch: Term, segment: Term, lsn: Term) -> Term:
    """The voter's history is not from before any cut, so its records count."""
    history = Response.history(epoch, Record.group(lsn), segment)
    return all_of(
        voter_holds(epoch, segment, lsn),
        forall(
            lambda opened_epoch: given(
                Writer.opened(opened_epoch), opened_epoch < epoch, then=opened_epoch <= history
            )
        ),
    )


def finds(epoch: Term, older_epoch: Term, vdl: Term, lsn: Term) -> Term:
    """A voter holds each record up to such a VDL."""
    return given(
        Writer.sealed(epoch),
        Writer.announced(older_epoch, vdl),
        older_epoch < epoch,
        Ghost.live(older_epoch, lsn),
        lsn <= vdl,
        then=exists(lambda segment: current_voter_holds(epoch, segment, lsn)),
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
    proof.have(opened_epoch <= history, "response_current pgcl_natural")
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
    proof.obtain(
        lambda segment: current_voter_holds(epoch, segment, following), "phases FindsIfKept"
    )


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


def base_final(epoch: Term, group: Term, segment: Term, lsn: Term) -> Term:
    """The records of a base are in the log of every epoch since the segment's VDL was announced."""
    return given(
        Writer.chosen(epoch),
        epoch >= Ghost.announcer(group, segment),
        Segment.log(group, segment, lsn),
        lsn <= Segment.base(group, segment),
        then=Ghost.live(epoch, lsn),
    )


def prove_base_final(proof: Proof, epoch: Term, group: Term, segment: Term, _lsn: Term) -> None:
    vdl = Segment.vdl(group, segment)
    proof.have(
        all_of(Ghost.live(epoch, vdl), Ghost.live(Segment.history(group, segment), vdl)),
        f"{BASICS} segment_vdl segment_log announced_cpl Keeps",
    )


def prove_lemmas(proof: Proof) -> None:
    prove_quorum_lemmas(proof)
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
    proof.lemma(
        "Keeps",
        keeps,
        Argument(f"{BASICS} walk_complete parent_order cut_opened", prove_keeps, induction=True),
    )
    proof.lemma("Finds", finds, Argument(f"{BASICS} FindsIfKept Keeps"))
    proof.lemma(
        "BaseFinal", base_final, Argument("segment_vdl segment_log log_matching", prove_base_final)
    )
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


def prove_only_garbage(proof: Proof, group: Term, segment: Term, lsn: Term) -> None:
    later = proof.obtain(
        supersedes(group, segment, lsn, Segment.base(group, segment)), "discarded_superseded"
    )
    announcer = Ghost.announcer(group, segment)
    proof.have(Ghost.live(announcer, later), f"{BASICS} segment_vdl announced_cpl BaseFinal")
    proof.have(kept(announcer, later), f"{BASICS} Ranges")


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
    "OnlyGarbage": Argument(f"{BASICS} segment_vdl", prove_only_garbage),
    "CutUnneeded": Argument(f"{BASICS} cut_opened segment_log response_log Ranges NoResurrection"),
}
