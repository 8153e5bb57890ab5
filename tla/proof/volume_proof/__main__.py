"""The command behind tla/proof/run."""

import argparse
import sys

from . import export
from .assumptions import AXIOMS
from .checker import Checker
from .instance import Bounds, initial_state
from .obligations import all_obligations
from .rules import RULES, UNNEEDED
from .solvers import SOLVERS
from .theorems import THEOREMS

WITHOUT_REBUILDS = ", unless a rebuild is forced"


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="tla/proof/run",
        description="Prove the safety of the volume protocol with z3 and cvc5.",
        epilog="With --all as the only option, run ruff, mypy, the tests and --each-rule.",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--without", choices=RULES, metavar="RULE", help="switch off one of: %(choices)s"
    )
    mode.add_argument(
        "--each-rule",
        action="store_true",
        help="also check that the proof fails without each needed rule",
    )
    mode.add_argument(
        "--export", action="store_true", help="only rewrite tla/actions.sexp from the actions"
    )
    return parser.parse_args()


def report_rules(checker: Checker) -> bool:
    """Returns whether the proof fails without each needed rule, and only without those."""
    as_expected = True
    for name, rule in RULES.items():
        failure = checker.first_failure(rule)
        print(f"Without {name}: {failure or 'still proved' + WITHOUT_REBUILDS}", flush=True)
        if (failure is None) != (rule in UNNEEDED):
            expected = "pass" if failure else "fail"
            print(f"error: the proof must {expected} without {name}", file=sys.stderr)
            as_expected = False
    return as_expected


def main() -> int:
    arguments = parse_arguments()
    if arguments.export:
        export.PATH.write_text(export.export(), encoding="utf-8")
        return 0
    if not export.PATH.exists() or export.PATH.read_text(encoding="utf-8") != export.export():
        print("error: tla/actions.sexp is stale. Hint: run with --export", file=sys.stderr)
        return 1
    # Contradictory axioms would prove anything.
    if false_axioms := initial_state(Bounds()).violated(AXIOMS):
        print(f"error: Aurora's quorums violate these axioms: {false_axioms}", file=sys.stderr)
        return 1
    obligations = all_obligations()
    checkers = {name: Checker(solver, obligations) for name, solver in SOLVERS.items()}
    for name, checker in checkers.items():
        if failure := checker.first_failure(RULES.get(arguments.without)):
            print(f"{name}: NOT PROVED: {failure}")
            return 1
        print(f"{name}: all {len(obligations)} obligations proved", flush=True)
    scope = WITHOUT_REBUILDS if RULES.get(arguments.without) in UNNEEDED else ""
    print(f"Proved{scope}: {', '.join(THEOREMS)}")
    return 1 if arguments.each_rule and not report_rules(checkers["z3"]) else 0


if __name__ == "__main__":
    sys.exit(main())
