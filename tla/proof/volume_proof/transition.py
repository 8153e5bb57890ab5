"""Actions as data: parameters, guards and simultaneous updates."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from .logic import Operand, Symbol, Term, as_term, variable


@dataclass(frozen=True, eq=False)
class Update:
    """Sets `target(*key, *rest)` to `value` for all `rest`. The terms read the old state."""

    target: Symbol
    key: tuple[Term, ...]
    rest: tuple[Symbol, ...]
    value: Term


@dataclass(frozen=True, eq=False)
class Transition:
    # By name, which a violation reports.
    guards: Mapping[str, Term]
    updates: Sequence[Update]

    def __post_init__(self) -> None:
        if len({update.target for update in self.updates}) != len(self.updates):
            raise ValueError("a transition updates one variable twice")


@dataclass(frozen=True, eq=False)
class Action:
    name: str
    parameters: tuple[Symbol, ...]
    transition: Transition


def assign(
    key: Sequence[Term], values: Mapping[Symbol, Operand | Callable[..., Term]]
) -> list[Update]:
    """Updates variables at the leading arguments `key`. A function receives the remaining ones."""
    updates = []
    for target, value in values.items():
        rest = tuple(variable(sort.value) for sort in target.arguments[len(key) :])
        remaining = [symbol() for symbol in rest]
        sort = target(*key, *remaining).sort
        new = value(*remaining) if callable(value) else value
        updates.append(Update(target, tuple(key), rest, as_term(new, sort)))
    return updates


def as_arguments(parameters: Sequence[Symbol]) -> list[Symbol | Term]:
    """A function is passed as a symbol, and any other parameter as a term."""
    return [parameter if parameter.arguments else parameter() for parameter in parameters]


class Actions(list[Action]):
    def define(self, **declared: Symbol) -> Callable[[Callable[..., Transition]], Action]:
        """Adds an action. `declared` has the parameters whose names do not give their sorts."""

        def add(body: Callable[..., Transition]) -> Action:
            for name, symbol in declared.items():
                symbol.name = name
            names = inspect.signature(body).parameters
            parameters = tuple(declared.get(name) or variable(name) for name in names)
            self.append(Action(body.__name__, parameters, body(*as_arguments(parameters))))
            return self[-1]

        return add
