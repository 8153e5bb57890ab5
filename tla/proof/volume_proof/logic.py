"""Sorted first-order terms, as plain data.

`smtlib` prints a term for the solvers, and `finite` evaluates it. A quantifier takes a function,
and the last word of each parameter's name gives its sort: `older_epoch` is an epoch.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum


class Sort(Enum):
    BOOL = "bool"
    EPOCH = "epoch"
    LSN = "lsn"
    NUMBER = "number"  # Of a membership, within an epoch.
    GROUP = "group"
    PAGE = "page"
    SEGMENT = "segment"
    QUORUM = "quorum"  # Any set of segments.
    FORMULA = "formula"  # Defines read and write quorums, like `Formula` in the core.


INTEGER_SORTS = (Sort.EPOCH, Sort.LSN, Sort.NUMBER)
SORT_ALIASES = {"scl": Sort.LSN, "vcl": Sort.LSN, "vdl": Sort.LSN, "parent": Sort.EPOCH}


@dataclass(frozen=True, eq=False)
class Term:
    """Comparisons and arithmetic on terms build terms."""

    sort: Sort

    def _binary(self, result: Sort, operator: str, other: Operand) -> Term:
        return Operation(result, operator, (self, as_term(other, self.sort)))

    def __eq__(self, other: Operand) -> Term:  # type: ignore[override]
        return self._binary(Sort.BOOL, "=", other)

    def __ne__(self, other: Operand) -> Term:  # type: ignore[override]
        return not_(self == other)

    def __lt__(self, other: Operand) -> Term:
        return self._binary(Sort.BOOL, "<", other)

    def __le__(self, other: Operand) -> Term:
        return self._binary(Sort.BOOL, "<=", other)

    def __gt__(self, other: Operand) -> Term:
        return self._binary(Sort.BOOL, ">", other)

    def __ge__(self, other: Operand) -> Term:
        return self._binary(Sort.BOOL, ">=", other)

    def __add__(self, other: Operand) -> Term:
        return self._binary(self.sort, "+", other)

    def __sub__(self, other: Operand) -> Term:
        return self._binary(self.sort, "-", other)

    def __bool__(self) -> bool:
        # Otherwise `a < b < c` and `a and b` would silently drop a condition.
        raise TypeError("a term has no truth value: use all_of, any_of, not_ or if_else")


Operand = Term | int
Predicate = Callable[..., Term]


@dataclass(frozen=True, eq=False)
class Literal(Term):
    value: int


@dataclass(frozen=True, eq=False)
class Application(Term):
    symbol: Symbol
    arguments: tuple[Term, ...]


@dataclass(frozen=True, eq=False)
class Operation(Term):
    operator: str  # As in SMT-LIB.
    operands: tuple[Term, ...]


@dataclass(frozen=True, eq=False)
class Quantifier(Term):
    is_universal: bool
    variables: tuple[Symbol, ...]
    body: Term


class Symbol:
    """A function, constant or variable. Symbols are compared by identity, never by name."""

    def __init__(self, *arguments: Sort, result: Sort = Sort.BOOL, name: str = "") -> None:
        self.arguments = arguments
        self.result = result
        self.name = name

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = self.name or f"{owner.__name__}.{name}"

    def __call__(self, *arguments: Operand) -> Term:
        if len(arguments) != len(self.arguments):
            raise TypeError(f"{self.name} takes {len(self.arguments)} arguments")
        return Application(self.result, self, tuple(map(as_term, arguments, self.arguments)))


def as_term(value: Operand, sort: Sort) -> Term:
    if isinstance(value, Term):
        if value.sort is not sort:
            raise TypeError(f"expected sort {sort.value}, found {value.sort.value}")
        return value
    if sort not in ((Sort.BOOL,) if isinstance(value, bool) else INTEGER_SORTS):
        raise TypeError(f"expected sort {sort.value}, found {value}")
    return Literal(sort, value)


def variable(name: str) -> Symbol:
    word = name.rpartition("_")[2]
    return Symbol(result=SORT_ALIASES.get(word) or Sort(word), name=name)


def variables_of(body: Predicate) -> tuple[Symbol, ...]:
    """Returns a new variable for each parameter of `body`."""
    return tuple(map(variable, inspect.signature(body).parameters))


def quantify(body: Predicate, variables: tuple[Symbol, ...], *, is_universal: bool) -> Term:
    return Quantifier(Sort.BOOL, is_universal, variables, body(*(bound() for bound in variables)))


def forall(body: Predicate) -> Term:
    return quantify(body, variables_of(body), is_universal=True)


def exists(body: Predicate) -> Term:
    return quantify(body, variables_of(body), is_universal=False)


def all_of(*parts: Term) -> Term:
    return parts[0] if len(parts) == 1 else Operation(Sort.BOOL, "and", parts)


def any_of(*parts: Term) -> Term:
    return parts[0] if len(parts) == 1 else Operation(Sort.BOOL, "or", parts)


def not_(part: Term) -> Term:
    return Operation(Sort.BOOL, "not", (part,))


def given(*premises: Term, then: Term) -> Term:
    """The premises together imply `then`."""
    return any_of(not_(all_of(*premises)), then)


def if_else(condition: Term, then: Term, otherwise: Operand) -> Term:
    return Operation(then.sort, "ite", (condition, then, as_term(otherwise, then.sort)))


def maximum(left: Term, right: Term) -> Term:
    return if_else(left >= right, left, right)


def symbols_in(term: Term) -> set[Symbol]:
    """Returns the free symbols."""
    match term:
        case Application():
            return {term.symbol}.union(*map(symbols_in, term.arguments))
        case Operation():
            return set().union(*map(symbols_in, term.operands))
        case Quantifier():
            return symbols_in(term.body).difference(term.variables)
    return set()


FALSE = Literal(Sort.BOOL, False)
