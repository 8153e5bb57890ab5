"""Induction over the steps of the protocol: everything that the solvers must prove."""

from .actions import ACTIONS
from .assumptions import AXIOMS, INITIAL
from .hints import ACTION_HINTS, PRESERVED_WITHOUT_GUARDS
from .invariant import BASICS, INVARIANT
from .lemmas import THEOREM_ARGUMENTS, prove_lemmas
from .logic import symbols_in
from .prover import Obligation, Proof
from .theorems import THEOREMS
from .transition import as_arguments


def all_obligations() -> list[Obligation]:
    # The invariant holds initially.
    obligations = [
        Obligation(f"initially: {name}", list(AXIOMS.values()), clause.formula, INITIAL)
        for name, clause in INVARIANT.items()
    ]

    # It implies the theorems.
    clauses = {name: clause.formula for name, clause in INVARIANT.items()}
    proof = Proof("", AXIOMS | clauses, obligations)
    prove_lemmas(proof)
    for name, statement in THEOREMS.items():
        proof.lemma(name, statement, THEOREM_ARGUMENTS[name])

    # Each action preserves every clause that reads a variable that the action updates.
    for action in ACTIONS:
        step = proof.assuming(action.name, list(action.transition.guards.values()))
        if hint := ACTION_HINTS.get(action):
            hint(step, *as_arguments(action.parameters))
        for name, clause in INVARIANT.items():
            read = symbols_in(clause.formula)
            updates = [update for update in action.transition.updates if update.target in read]
            if (action, name) in PRESERVED_WITHOUT_GUARDS:
                proof.show(f"{action.name}: {name}", clause.formula, name, updates)
            elif updates:
                step.show(name, clause.formula, f"{BASICS} {name} {clause.using}", updates)
    return obligations
