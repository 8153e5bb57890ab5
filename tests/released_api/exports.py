"""Finds the public paths of a workspace in rustdoc's JSON, following re-exports across crates."""

import json
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any

# The format of the toolchain in rust-toolchain.toml.
FORMAT_VERSION = 57

# Hidden modules with these names are only for the workspace's own crates.
UNSTABLE_MODULES = {"internal", "testing"}

# A module and a function may have the same path, so the kind is part of it: `fn a::b`.
KEYWORDS = {"module": "mod", "function": "fn", "constant": "const", "type_alias": "type"}


class Crate:
    """The rustdoc output for one library."""

    def __init__(self, file: Path) -> None:
        document = json.loads(file.read_bytes())
        if document["format_version"] != FORMAT_VERSION:
            raise ValueError(
                f"{file} has rustdoc format {document['format_version']}, not {FORMAT_VERSION}"
            )
        self.index = {int(key): value for key, value in document["index"].items()}
        self.paths = {int(key): value for key, value in document["paths"].items()}
        self.root = Item(self, document["root"])


@dataclass(frozen=True)
class Item:
    """A definition in a crate of the workspace."""

    crate: Crate
    number: int

    @property
    def name(self) -> str:
        return str(self.crate.index[self.number]["name"])

    @property
    def kind(self) -> str:
        return str(next(iter(self.crate.index[self.number]["inner"])))

    @property
    def body(self) -> Json:
        return self.crate.index[self.number]["inner"][self.kind]

    @property
    def attributes(self) -> Json:
        return self.crate.index[self.number]["attrs"]

    def children(self, numbers: list[int | None]) -> list["Item"]:
        """Looks up members. A private field of a tuple has no number."""
        return [Item(self.crate, number) for number in numbers if number is not None]


class Workspace:
    """All libraries. An item of another project is represented by its path."""

    def __init__(self, files: list[Path]) -> None:
        crates = [Crate(file) for file in files]
        self.definitions = {
            (entry["kind"], *entry["path"]): Item(crate, number)
            for crate in crates
            for number, entry in crate.paths.items()
            if entry["crate_id"] == 0 and number in crate.index
        }
        self.exports: dict[Item | str, list[str]] = defaultdict(list)
        for crate in crates:
            self._visit(crate.root, crate.root.name)

    def resolve(self, crate: Crate, number: int) -> Item | str:
        """Returns the definition that `crate` refers to by `number`."""
        if number in crate.index and crate.index[number]["crate_id"] == 0:
            return Item(crate, number)
        entry = crate.paths[number]
        return self.definitions.get((entry["kind"], *entry["path"]), "::".join(entry["path"]))

    def _visit(self, item: Item | str, path: str) -> None:
        kind = item.kind if isinstance(item, Item) else "use"
        self.exports[item].append(f"{KEYWORDS.get(kind, kind)} {path}")
        if isinstance(item, Item) and kind == "module":
            for name, member in self._members(item):
                self._visit(member, f"{path}::{name}")

    def _members(self, module: Item) -> Iterator[tuple[str, Item | str]]:
        named: list[tuple[str, Item | str]] = []
        globbed: list[tuple[str, Item | str]] = []
        for item in module.children(module.body["items"]):
            if item.kind != "use":
                if not (item.name in UNSTABLE_MODULES and "doc(hidden)" in str(item.attributes)):
                    named.append((item.name, item))
                continue
            target = self.resolve(item.crate, item.body["id"])
            if not item.body["is_glob"]:
                named.append((item.body["name"], target))
            elif isinstance(target, Item) and target.kind == "module":
                globbed.extend(self._members(target))
            else:
                raise ValueError(f"cannot expand `pub use {item.body['source']}::*`")
        yield from named
        shadowed = {(name, _is_value(item)) for name, item in named}
        yield from (
            (name, item) for name, item in globbed if (name, _is_value(item)) not in shadowed
        )


def _is_value(item: Item | str) -> bool:
    return isinstance(item, Item) and item.kind in {"function", "constant", "static"}
