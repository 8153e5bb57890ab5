"""A concrete volume with counted quorums, which gives the constants their values."""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from itertools import combinations, product

from .assumptions import INITIAL
from .finite import FiniteState, Tables
from .logic import Sort, Symbol
from .rules import switches
from .state import LAL, STARTS_ERA, Quorums

# The members of each term. A write needs a quorum of every term, and a read one of the first.
Formula = tuple[frozenset[int], ...]


@dataclass(frozen=True)
class Bounds:
    segments: int = 6
    write_quorum: int = 4
    read_quorum: int = 3
    epochs: int = 2
    lal: int = 2
    records: int = 2
    # The formulas that membership changes lead to.
    changes: tuple[Formula, ...] = ()
    # The epochs that start an era. A formula with fewer members than `segments` is a forced one.
    era_starts: tuple[int, ...] = ()

    @property
    def lsns(self) -> range:
        return range(self.lal * self.epochs + self.records + 1)


def initial_state(bounds: Bounds, without: Symbol | None = None) -> FiniteState:
    genesis = (frozenset(range(bounds.segments)),)
    formulas = [genesis, *bounds.changes]
    segments = frozenset(member for formula in formulas for term in formula for member in term)
    sets = [
        frozenset(members)
        for size in range(len(segments) + 1)
        for members in combinations(segments, size)
    ]

    def writes(formula: Formula, members: frozenset[int]) -> bool:
        return all(len(members & term) >= min(bounds.write_quorum, len(term)) for term in formula)

    def reads(formula: Formula, members: frozenset[int]) -> bool:
        return len(members & formula[0]) >= bounds.read_quorum

    def follows(new: Formula, old: Formula) -> bool:
        return not any(reads(new, members) and writes(old, segments - members) for members in sets)

    domains: dict[Sort, Sequence[Hashable]] = {
        Sort.BOOL: (False, True),
        Sort.EPOCH: range(1, bounds.epochs + 1),
        Sort.LSN: bounds.lsns,
        Sort.NUMBER: range(2 * len(bounds.changes) + 1),  # Each change and its settled mark.
        Sort.GROUP: (0,),
        Sort.PAGE: (0,),
        Sort.SEGMENT: sorted(segments),
        Sort.QUORUM: sets,
        Sort.FORMULA: formulas,
    }
    pairs = list(product(formulas, sets))
    constants: Tables = {
        LAL: {(): bounds.lal},
        STARTS_ERA: {(epoch,): True for epoch in bounds.era_starts},
        Quorums.forced: {(formula,): len(formula[0]) < bounds.segments for formula in formulas},
        Quorums.genesis: {(): genesis},
        Quorums.contains: {(members, member): True for members in sets for member in members},
        Quorums.writes: {pair: writes(*pair) for pair in pairs},
        Quorums.writes_first: {
            (formula, members): writes(formula[:1], members) for formula, members in pairs
        },
        Quorums.reads: {pair: reads(*pair) for pair in pairs},
        Quorums.single: {(formula,): len(formula) == 1 for formula in formulas},
        Quorums.follows: {pair: follows(*pair) for pair in product(formulas, formulas)},
    }
    for rule, is_on in switches(without).items():
        constants[rule] = {(): is_on}
    return FiniteState(domains, constants | FiniteState(domains, constants).changes(INITIAL))
