"""The proof rules. They turn an argument into obligations, all of which a solver must prove."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from .logic import (
    FALSE,
    Predicate,
    Symbol,
    Term,
    all_of,
    exists,
    forall,
    given,
    not_,
    quantify,
    variable,
    variables_of,
)
from .transition import Update


@dataclass(frozen=True, eq=False)
class Obligation:
    """If `facts` hold in a state, then `goal` holds after `updates`."""

    label: str
    facts: Sequence[Term]
    goal: Term
    updates: Sequence[Update] = ()


@dataclass(frozen=True)
class Argument:
    """How to refute a counterexample to a statement."""

    # The named facts that give the contradiction, separated by spaces.
    using: str
    # Derives intermediate facts. It receives the proof and the counterexample.
    steps: Callable[..., object] | None = None
    # Assumes the statement for all lower natural values of its first variable.
    induction: bool = False


class Proof:
    """Each obligation sees all local facts, but only the named facts that it asks for."""

    def __init__(
        self, label: str, named: Mapping[str, Term], obligations: list[Obligation]
    ) -> None:
        self._label = label
        self._named = dict(named)
        self._obligations = obligations
        self._facts: list[Term] = []
        self._steps = 0

    def assuming(self, label: str, assumptions: Sequence[Term]) -> Proof:
        """Starts a nested proof. Nothing that it derives is visible in this one."""
        nested = Proof(f"{self._label}{label}: ", self._named, self._obligations)
        nested._facts = [*self._facts, *assumptions]
        return nested

    def show(self, label: str, goal: Term, using: str, updates: Sequence[Update] = ()) -> None:
        facts = self._facts + [self._named[name] for name in dict.fromkeys(using.split())]
        self._obligations.append(Obligation(self._label + label, facts, goal, updates))

    def _step(self, goal: Term, using: str) -> None:
        self._steps += 1
        self.show(f"step {self._steps}", goal, using)

    def have(self, goal: Term, using: str = "") -> None:
        """Proves `goal`, and keeps it as a local fact."""
        self._step(goal, using)
        self._facts.append(goal)

    def instantiate(self, name: str, goal: Term) -> None:
        """Like `have`, from one named fact alone. The local facts would distract the solvers."""
        self._obligations.append(Obligation(self._label + name, [self._named[name]], goal))
        self._facts.append(goal)

    def use(self, name: str) -> None:
        """Makes a named fact local."""
        self._facts.append(self._named[name])

    def obtain(self, condition: Predicate, using: str = "") -> Term:
        """Proves that some value meets `condition`, and returns one."""
        self._step(exists(condition), using)
        (witness,) = variables_of(condition)
        self._facts.append(condition(witness()))
        return witness()

    def least_above(self, bound: Term, condition: Predicate) -> Term:
        """Returns the least such integer, or an arbitrary one if there is none."""
        return self._nearest(bound, condition, Term.__lt__)

    def greatest_below(self, bound: Term, condition: Predicate) -> Term:
        """Returns the greatest such integer, or an arbitrary one if there is none."""
        return self._nearest(bound, condition, Term.__gt__)

    def _nearest(self, bound: Term, condition: Predicate, precedes: Predicate) -> Term:
        nearest = Symbol(result=bound.sort, name="nearest")()

        def is_no_nearer(other: Term) -> Term:
            return given(
                precedes(bound, other),
                condition(other),
                then=all_of(
                    precedes(bound, nearest), condition(nearest), not_(precedes(other, nearest))
                ),
            )

        self._facts.append(quantify(is_no_nearer, (variable(bound.sort.value),), is_universal=True))
        return nearest

    def lemma(self, name: str, statement: Predicate, argument: Argument) -> None:
        """Proves `statement` for all values by contradiction, and adds it to the named facts."""
        counterexample = [symbol() for symbol in variables_of(statement)]

        def hypothesis(first: Term, *rest: Term) -> Term:
            return given(first >= 0, first < counterexample[0], then=statement(first, *rest))

        assumptions = [not_(statement(*counterexample))]
        if argument.induction:
            assumptions.append(quantify(hypothesis, variables_of(statement), is_universal=True))
        nested = self.assuming(name, assumptions)
        if argument.steps:
            argument.steps(nested, *counterexample)
        nested.show("conclusion", FALSE, argument.using)
        self._named[name] = forall(statement)
