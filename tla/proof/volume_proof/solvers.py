"""Runs z3 and cvc5 on a script.

The formulas are outside any decidable fragment, so each solver tries several strategies. Their
limits count solver steps rather than time, so the load on the machine cannot change a verdict.
"""

from collections.abc import Callable
from enum import Enum

import cvc5
import z3


class Verdict(Enum):
    PROVED = "proved"
    COUNTERMODEL = "countermodel"
    UNDECIDED = "undecided"


Solver = Callable[[str], Verdict]

# Pattern matching proves most obligations. Model-based instantiation also finds countermodels.
Z3_STRATEGIES = (
    {"mbqi": False, "rlimit": 500_000},
    {"mbqi": True, "rlimit": 1_000_000, "random_seed": 1},
    {"mbqi": True, "rlimit": 2_000_000, "random_seed": 2},
)
CVC5_STRATEGIES = (
    {"enum-inst": "true", "pre-skolem-quant": "agg"},
    {"enum-inst": "true"},
    {"enum-inst": "true", "multi-trigger-when-single": "true"},
    {"enum-inst-interleave": "true"},
    {"simplification": "none"},
)
# All strategies get the low limit first, because one that suits an obligation needs few steps.
CVC5_LIMITS = (50_000, 500_000)


def solve_with_z3(script: str) -> Verdict:
    for strategy in Z3_STRATEGIES:
        solver = z3.SimpleSolver(ctx=z3.Context())
        solver.set(ctrl_c=False, **strategy)
        solver.from_string(script)
        result = solver.check()
        if result == z3.unsat:
            return Verdict.PROVED
        if result == z3.sat:
            return Verdict.COUNTERMODEL
    return Verdict.UNDECIDED


def solve_with_cvc5(script: str) -> Verdict:
    for limit in CVC5_LIMITS:
        for strategy in CVC5_STRATEGIES:
            solver = cvc5.Solver(cvc5.TermManager())
            for name, value in {"rlimit-per": str(limit), **strategy}.items():
                solver.setOption(name, value)
            parser = cvc5.InputParser(solver)
            parser.setStringInput(cvc5.InputLanguage.SMT_LIB_2_6, script, "obligation")
            while not (command := parser.nextCommand()).isNull():
                if error := command.invoke(solver, parser.getSymbolManager()):
                    raise ValueError(f"cvc5 rejected {command}: {error}")
            result = solver.checkSat()
            if result.isUnsat():
                return Verdict.PROVED
            if result.isSat():
                return Verdict.COUNTERMODEL
    return Verdict.UNDECIDED


SOLVERS: dict[str, Solver] = {"z3": solve_with_z3, "cvc5": solve_with_cvc5}
