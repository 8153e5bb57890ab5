"""Submits the obligations to a solver."""

from collections.abc import Iterable
from dataclasses import dataclass

from .logic import Symbol
from .prover import Obligation
from .rules import switches
from .smtlib import script
from .solvers import Solver, Verdict


@dataclass(frozen=True)
class Failure:
    label: str
    verdict: Verdict

    def __str__(self) -> str:
        return f"{self.verdict.value} at '{self.label}'"


class Checker:
    """Remembers what it has proved, because most obligations do not mention a given rule."""

    def __init__(self, solver: Solver, obligations: Iterable[Obligation]) -> None:
        self._solver = solver
        self._obligations = list(obligations)
        self._proved: set[str] = set()

    def first_failure(self, without: Symbol | None = None) -> Failure | None:
        for obligation in self._obligations:
            text = script(obligation, switches(without))
            if text not in self._proved:
                verdict = self._solver(text)
                if verdict is not Verdict.PROVED:
                    return Failure(obligation.label, verdict)
                self._proved.add(text)
        return None
