"""The trusted code must not prove what is false."""

from unittest import TestCase
from unittest.mock import patch

from volume_proof import solvers
from volume_proof.actions import ACTIONS
from volume_proof.checker import Checker, Failure
from volume_proof.logic import (
    FALSE,
    Predicate,
    Sort,
    Symbol,
    Term,
    all_of,
    exists,
    forall,
    given,
    not_,
    symbols_in,
)
from volume_proof.prover import Argument, Obligation, Proof
from volume_proof.solvers import SOLVERS, Verdict
from volume_proof.state import Ghost, Record, Writer
from volume_proof.transition import assign


def lemma(statement: Predicate, argument: Argument, **named: Term) -> list[Obligation]:
    obligations: list[Obligation] = []
    Proof("", named, obligations).lemma("lemma", statement, argument)
    return obligations


class ProverTest(TestCase):
    def check(self, obligations: list[Obligation], *, holds: bool) -> None:
        for name, solver in SOLVERS.items():
            self.assertEqual(Checker(solver, obligations).first_failure() is None, holds, name)

    def test_an_exhausted_solver_is_a_failure(self) -> None:
        obligations = [
            Obligation("goal", [forall(lambda lsn: Record.written(lsn))], Record.written(1))
        ]
        self.check(obligations, holds=True)
        with patch.multiple(solvers, Z3_STRATEGIES=[{"rlimit": 1}], CVC5_LIMITS=[1]):
            for solver in SOLVERS.values():
                self.assertEqual(
                    Checker(solver, obligations).first_failure(), Failure("goal", Verdict.UNDECIDED)
                )

    def test_induction_needs_a_base_case(self) -> None:
        def statement(lsn: Term) -> Term:
            return given(lsn >= 0, then=Record.written(lsn))

        step = forall(lambda lsn: given(Record.written(lsn - 1), then=Record.written(lsn)))
        facts = {"base": Record.written(0), "step": step}
        self.check(lemma(statement, Argument("base step", induction=True), **facts), holds=True)
        self.check(lemma(statement, Argument("step", induction=True), **facts), holds=False)

    def test_induction_does_not_descend_below_zero(self) -> None:
        self.check(lemma(lambda _lsn: FALSE, Argument("", induction=True)), holds=False)

    def test_steps_cannot_introduce_a_contradiction(self) -> None:
        for steps in (
            lambda proof, _: proof.have(FALSE),
            lambda proof, _: proof.obtain(lambda lsn: lsn < lsn),
            lambda proof, _: proof.assuming("nested", [FALSE]),
            lambda proof, bound: proof.least_above(bound, lambda lsn: lsn < bound),
            lambda proof, bound: proof.least_above(bound, lambda lsn: lsn == lsn),
            lambda proof, bound: proof.greatest_below(bound, lambda lsn: lsn == lsn),
        ):
            self.check(lemma(lambda lsn: lsn > 0, Argument("", steps)), holds=False)

    def test_variables_of_the_same_name_are_distinct(self) -> None:
        def has_higher(bound: Term) -> Term:
            return exists(lambda lsn: lsn > bound)

        self.check([Obligation("goal", [], forall(lambda lsn: has_higher(lsn)))], holds=True)

    def test_updates_are_simultaneous_and_change_only_their_key(self) -> None:
        lsn = Symbol(result=Sort.LSN, name="lsn")()
        swap = assign(
            (lsn,), {Record.written: Record.is_cpl(lsn), Record.is_cpl: Record.written(lsn)}
        )
        before = [Record.written(lsn), not_(Record.is_cpl(lsn)), Record.written(lsn + 1)]
        after = all_of(not_(Record.written(lsn)), Record.is_cpl(lsn), Record.written(lsn + 1))
        self.check([Obligation("swapped", before, after, swap)], holds=True)
        self.check([Obligation("unchanged", before, Record.written(lsn), swap)], holds=False)

    def test_malformed_terms_are_rejected(self) -> None:
        with self.assertRaisesRegex(TypeError, "expected sort epoch, found lsn"):
            forall(lambda lsn: Writer.opened(lsn))
        with self.assertRaisesRegex(TypeError, "no truth value"):
            forall(lambda lsn: 0 < lsn < 2)

    def test_ghosts_do_not_influence_the_protocol(self) -> None:
        ghosts = {symbol for symbol in vars(Ghost).values() if isinstance(symbol, Symbol)}
        for action in ACTIONS:
            terms = list(action.transition.guards)
            for update in action.transition.updates:
                if update.target not in ghosts:
                    terms += [*update.key, update.value]
            self.assertFalse(symbols_in(all_of(*terms)) & ghosts, action.name)
