"""Evaluates terms and runs actions over finite domains."""

from __future__ import annotations

import operator
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import product

from .logic import Application, Literal, Operation, Quantifier, Sort, Symbol, Term
from .transition import Action, Update

Table = dict[tuple[Hashable, ...], Hashable]
Tables = dict[Symbol, Table]
# The value of an action's parameter. A function of one argument is given as a dictionary.
Value = Hashable | Mapping[int, Hashable]

OPERATORS: dict[str, Callable[..., Hashable]] = {
    "not": operator.not_,
    "=": operator.eq,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "+": operator.add,
    "-": operator.sub,
}


class GuardError(Exception):
    """An action is not enabled."""


@dataclass(frozen=True)
class FiniteState:
    domains: Mapping[Sort, Sequence[Hashable]]
    tables: Tables

    def get(self, symbol: Symbol, *arguments: Hashable) -> Hashable:
        """An entry that was never set is zero, which also stands for false."""
        table = self.tables.get(symbol)
        return table.get(arguments, 0) if table else 0

    def violated(self, formulas: Mapping[str, Term]) -> list[str]:
        return [name for name, formula in formulas.items() if not self._evaluate(formula, {})]

    def take(self, action: Action, *arguments: Value) -> FiniteState:
        tables = dict(self.tables)
        for parameter, value in zip(action.parameters, arguments, strict=True):
            if isinstance(value, Mapping):
                tables[parameter] = {(key,): entry for key, entry in value.items()}
            elif value in self.domains[parameter.result]:
                tables[parameter] = {(): value}
            else:
                raise ValueError(f"{action.name}: {parameter.name} = {value} is out of bounds")
        scope = FiniteState(self.domains, tables)
        for name, guard in action.transition.guards.items():
            if not scope._evaluate(guard, {}):
                raise GuardError(f"guard {name} of {action.name}{arguments} is false")
        return FiniteState(self.domains, self.tables | scope.changes(action.transition.updates))

    def changes(self, updates: Iterable[Update]) -> Tables:
        """Returns the new tables of the updated variables."""
        tables = {}
        for update in updates:
            table = dict(self.tables.get(update.target, {}))
            key = tuple(self._evaluate(part, {}) for part in update.key)
            for bound in self._bindings(update.rest):
                table[*key, *bound.values()] = self._evaluate(update.value, bound)
            tables[update.target] = table
        return tables

    def _bindings(self, variables: Sequence[Symbol]) -> Iterable[dict[Symbol, Hashable]]:
        for values in product(*(self.domains[symbol.result] for symbol in variables)):
            yield dict(zip(variables, values, strict=True))

    def _evaluate(self, term: Term, bound: dict[Symbol, Hashable]) -> Hashable:
        if isinstance(term, Application):
            if term.symbol in bound:
                return bound[term.symbol]
            return self.get(term.symbol, *[self._evaluate(part, bound) for part in term.arguments])
        if isinstance(term, Operation):
            return self._operate(term, bound)
        if isinstance(term, Literal):
            return term.value
        if isinstance(term, Quantifier):
            cases = (
                self._evaluate(term.body, bound | inner) for inner in self._bindings(term.variables)
            )
            return all(cases) if term.is_universal else any(cases)
        raise TypeError(f"cannot evaluate {type(term).__name__}")

    def _operate(self, term: Operation, bound: dict[Symbol, Hashable]) -> Hashable:
        if term.operator in ("and", "or"):
            decisive = term.operator == "or"
            for operand in term.operands:
                if self._evaluate(operand, bound) == decisive:
                    return decisive
            return not decisive
        if term.operator == "ite":
            condition, then, otherwise = term.operands
            return self._evaluate(then if self._evaluate(condition, bound) else otherwise, bound)
        return OPERATORS[term.operator](*[self._evaluate(part, bound) for part in term.operands])
