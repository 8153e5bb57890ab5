"""Consequences of an action's guards that the solvers do not find alone. Each is proved."""

from collections.abc import Callable

from .actions import adopt, choose, write
from .invariant import BASICS, live_in_group
from .lemmas import current_voter_holds, prove_link_to_scl
from .logic import Symbol, Term, all_of, any_of, forall, given, not_
from .predicates import kept, reported
from .prover import Argument, Proof
from .state import Ghost, Record, Response, Segment, Writer
from .transition import Action


def before_write(proof: Proof, _epoch: Term, _group: Term, lsn: Term, *_: Term) -> None:
    proof.have(all_of(lsn > 0, not_(Record.written(lsn))), "UniqueLsns")


def before_adopt(
    proof: Proof, epoch: Term, _number: Term, group: Term, segment: Term, scl: Term
) -> None:
    history = Segment.history(group, segment)
    proof.have(
        forall(
            lambda lsn: given(
                Segment.log(group, segment, lsn),
                then=all_of(
                    Record.group(lsn) == group,
                    Ghost.live(epoch, lsn) == kept(epoch, lsn),
                    given(lsn <= Segment.base(group, segment), then=Ghost.live(epoch, lsn)),
                ),
            )
        ),
        "log_contents segment_log segment_vdl Ranges BaseFinal",
    )

    def stays_complete(lsn: Term) -> Term:
        """The SCL falls below no record that both histories keep."""
        return given(
            history >= Writer.cut(epoch),
            live_in_group(history, group, lsn),
            Ghost.live(epoch, lsn),
            lsn <= Segment.scl(group, segment),
            then=lsn <= scl,
        )

    def steps(nested: Proof, lsn: Term) -> None:
        prove_link_to_scl(nested, epoch, group, scl, lsn, "")

    proof.lemma("StaysComplete", stays_complete, Argument("segment_complete log_matching", steps))
    proof.use("StaysComplete")


def before_choose(
    proof: Proof,
    epoch: Term,
    parent: Term,
    known_vdl: Term,
    complete: Symbol,
    vcl: Term,
    recovery_lsn: Term,
    ends: Symbol,
    _cut_epoch: Term,
) -> None:
    proof.have(all_of(Writer.chosen(parent), parent < epoch), "voter_responded response_state")
    proof.have(
        forall(
            lambda group, segment, lsn: given(
                reported(epoch, parent, group, segment, lsn), then=live_in_group(parent, group, lsn)
            )
        ),
        f"{BASICS} voter_responded response_log Ranges",
    )
    # A history annuls only a suffix of a log, so lowering the SCL hides no record that it keeps.
    proof.have(
        forall(
            lambda group, segment, lsn: given(
                reported(epoch, parent, group, segment, lsn),
                lsn <= Response.scl(epoch, group, segment),
                then=complete(lsn),
            )
        ),
        "log_contents voter_responded response_log log_matching Ranges",
    )
    announcer = proof.obtain(
        lambda older_epoch: all_of(Writer.announced(older_epoch, known_vdl), older_epoch <= parent),
        "voter_responded response_state",
    )
    proof.have(
        any_of(
            known_vdl == 0,
            all_of(
                Ghost.live(announcer, known_vdl),
                Ghost.live(parent, known_vdl),
                Record.is_cpl(known_vdl),
            ),
        ),
        "announced_cpl Keeps",
    )
    proof.have(
        forall(
            lambda lsn: given(
                Ghost.live(parent, lsn), known_vdl < lsn, lsn <= vcl, then=complete(lsn)
            )
        ),
        "log_contents volume_gapless",
    )

    def within_ends(lsn: Term) -> Term:
        """The groups' ends cover the log, although responses omit most records below the VDL."""
        return given(
            Ghost.live(parent, lsn), lsn <= recovery_lsn, then=lsn <= ends(Record.group(lsn))
        )

    def steps(nested: Proof, lsn: Term) -> None:
        group = Record.group(lsn)
        last = nested.greatest_below(
            recovery_lsn + 1, lambda other_lsn: live_in_group(parent, group, other_lsn)
        )
        nested.have(
            all_of(live_in_group(parent, group, last), last <= recovery_lsn, not_(complete(last)))
        )
        nested.have(
            all_of(last <= known_vdl, Ghost.live(announcer, last)), f"{BASICS} log_matching"
        )
        # A voter holds the group's last record, which must be the anchor of its response.
        segment = nested.obtain(lambda segment: current_voter_holds(epoch, segment, last), "Finds")
        vdl = Response.vdl(epoch, group, segment)
        anchor = Response.anchor(epoch, group, segment)
        history = Response.history(epoch, group, segment)
        nested.have(history >= Writer.cut(parent), "cut_opened")
        nested.have(all_of(last > 0, kept(parent, last), last <= vdl), f"{BASICS} Ranges")
        nested.have(
            all_of(last <= anchor, anchor <= vdl, live_in_group(history, group, anchor)),
            "voter_responded response_state response_log",
        )
        nested.have(
            all_of(Ghost.live(history, vdl), Ghost.live(parent, vdl)),
            "voter_responded response_state announced_cpl Keeps",
        )
        nested.have(Ghost.live(parent, anchor), "log_matching")

    proof.lemma("WithinEnds", within_ends, Argument("", steps))
    proof.use("WithinEnds")


ACTION_HINTS: dict[Action, Callable[..., None]] = {
    write: before_write,
    adopt: before_adopt,
    choose: before_choose,
}
# These need only the clause itself. Given the guards too, z3 follows backlinks without end.
PRESERVED_WITHOUT_GUARDS = {(choose, "volume_link"), (choose, "group_link")}
