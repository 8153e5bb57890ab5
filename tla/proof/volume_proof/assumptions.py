"""All that the proof assumes besides the actions: the axioms and the initial state."""

from .logic import Sort, all_of, as_term, exists, forall, given, if_else
from .predicates import intersect
from .rules import Rule
from .state import LAL, Acked, Ghost, Membership, Quorums, Record, Response, Segment, Writer
from .transition import assign

# `Term::check`, `Formula::check` and `Formula::follows` enforce the axioms about quorums.
AXIOMS = {
    "lal_positive": LAL() >= 1,
    "follows_itself": given(
        Rule.quorums_meet(), then=forall(lambda formula: Quorums.follows(formula, formula))
    ),
    "first_term_intersects": given(
        Rule.quorums_meet(),
        then=forall(
            lambda formula, read_quorum, write_quorum: given(
                Quorums.reads(formula, read_quorum),
                Quorums.writes_first(formula, write_quorum),
                then=intersect(read_quorum, write_quorum),
            )
        ),
    ),
    "follows_intersects": forall(
        lambda formula, old_formula, read_quorum, write_quorum: given(
            Quorums.follows(formula, old_formula),
            Quorums.reads(formula, read_quorum),
            Quorums.writes(old_formula, write_quorum),
            then=intersect(read_quorum, write_quorum),
        )
    ),
    "genesis_writable": exists(lambda quorum: Quorums.writes(Quorums.genesis(), quorum)),
}

# Epoch 1, which is the core's epoch zero, is open on an empty volume. A variable that is not listed
# starts with any value.
INITIAL = assign(
    (),
    {
        Record.written: False,
        Segment.promised: 1,
        Segment.history: 1,
        Segment.number: 0,
        Segment.log: False,
        Segment.scl: 0,
        Segment.vdl: 0,
        Segment.base: 0,
        Segment.discarded: False,
        Segment.damaged: False,
        Acked.scl: lambda epoch, *_: if_else(epoch == 1, as_term(0, Sort.LSN), -1),
        Acked.number: lambda epoch, *_: if_else(epoch == 1, as_term(0, Sort.NUMBER), -1),
        Response.sent: False,
        Writer.sealed: False,
        Writer.chosen: lambda epoch: epoch == 1,
        Writer.opened: lambda epoch: epoch == 1,
        Writer.after: 0,
        Writer.through: 0,
        Writer.cut: 1,
        Writer.annuls: False,
        Writer.tail: 0,
        Writer.end: 0,
        Writer.pgcl: 0,
        Writer.announced: lambda epoch, vdl: all_of(epoch == 1, vdl == 0),
        Membership.latest: 0,
        Membership.quorums: Quorums.genesis(),
        Membership.before: Quorums.genesis(),
        Membership.target: 0,
        Membership.rebuild: 1,
        Ghost.live: False,
        Ghost.parent: False,
        Ghost.late: False,
        Ghost.announcer: 1,
    },
)
