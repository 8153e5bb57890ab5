"""Prints an obligation as an SMT-LIB script that is unsatisfiable if the obligation holds."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from .logic import (
    INTEGER_SORTS,
    Application,
    Literal,
    Operation,
    Quantifier,
    Sort,
    Symbol,
    Term,
    all_of,
    if_else,
    variable,
)
from .prover import Obligation
from .transition import Update


def sort_name(sort: Sort) -> str:
    return "Int" if sort in INTEGER_SORTS else sort.value.capitalize()


class Printer:
    """Gives each symbol a distinct name, which depends only on the terms printed so far."""

    def __init__(self) -> None:
        self.names: dict[Symbol, str] = {}
        self.bound: set[Symbol] = set()
        self._uses: Counter[str] = Counter()

    def name(self, symbol: Symbol) -> str:
        if symbol not in self.names:
            self._uses[symbol.name] += 1
            self.names[symbol] = f"{symbol.name}!{self._uses[symbol.name]}"
        return self.names[symbol]

    def bind(self, variables: Collection[Symbol]) -> str:
        self.bound.update(variables)
        return " ".join(f"({self.name(bound)} {sort_name(bound.result)})" for bound in variables)

    def term(self, term: Term, updated: Collection[Symbol] = ()) -> str:
        def call(head: str, arguments: Iterable[Term]) -> str:
            printed = " ".join(self.term(argument, updated) for argument in arguments)
            return f"({head} {printed})" if printed else head

        match term:
            case Literal():
                return str(term.value).lower() if term.value >= 0 else f"(- {-term.value})"
            case Application():
                suffix = ".next" if term.symbol in updated else ""
                return call(self.name(term.symbol) + suffix, term.arguments)
            case Operation():
                return call(term.operator, term.operands)
            case Quantifier():
                kind = "forall" if term.is_universal else "exists"
                return call(f"{kind} ({self.bind(term.variables)})", [term.body])
        raise TypeError(f"cannot print {type(term).__name__}")

    def update(self, update: Update) -> str:
        leading = [variable(part.sort.value) for part in update.key]
        parameters = [*leading, *update.rest]
        value = update.value
        if leading:
            matches = [symbol() == part for symbol, part in zip(leading, update.key, strict=True)]
            old = update.target(*(parameter() for parameter in parameters))
            value = if_else(all_of(*matches), value, old)
        signature = f"({self.bind(parameters)}) {sort_name(value.sort)}"
        return f"(define-fun {self.name(update.target)}.next {signature} {self.term(value)})"


def script(obligation: Obligation, switches: Mapping[Symbol, bool]) -> str:
    """`switches` fixes the values of Boolean constants."""
    printer = Printer()
    updated = {update.target for update in obligation.updates}
    body = [
        *map(printer.update, obligation.updates),
        *(f"(assert {printer.term(fact)})" for fact in obligation.facts),
        f"(assert (not {printer.term(obligation.goal, updated)}))",
    ]
    header = ["(set-logic UFLIA)"]
    for sort in Sort:
        if sort not in (Sort.BOOL, *INTEGER_SORTS):
            header.append(f"(declare-sort {sort_name(sort)} 0)")
    for symbol, name in printer.names.items():
        if symbol in switches:
            header.append(f"(define-fun {name} () Bool {str(switches[symbol]).lower()})")
        elif symbol not in printer.bound:
            arguments = " ".join(map(sort_name, symbol.arguments))
            header.append(f"(declare-fun {name} ({arguments}) {sort_name(symbol.result)})")
    return "\n".join(header + body)
