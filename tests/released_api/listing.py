"""Lists, for each public path, the facts on which a user of a library can rely."""

from collections.abc import Iterator
from functools import partial

from exports import Crate, Item, Json, Workspace
from signatures import Renderer

Listing = dict[str, set[str]]

# The only fact of a further path to an item that is listed elsewhere.
ALIAS = "= "
# A trait that a type implements without conditions.
IMPLEMENTS = "implements "
# An item that every implementation of a trait has to define.
REQUIRES = "requires "

# Stable code cannot name these.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "TrivialClone"}


class Lister:
    """Names each item by the path that it has in `released`, so that a move changes no fact."""

    def __init__(self, workspace: Workspace, released: Listing) -> None:
        self.workspace = workspace
        self.released = released
        self.main_paths = {
            item: min(paths, key=partial(self._rank, item))
            for item, paths in workspace.exports.items()
            if isinstance(item, Item)
        }

    def listing(self) -> Listing:
        listing: Listing = {}
        for item, paths in self.workspace.exports.items():
            if isinstance(item, Item) and item.kind == "module":
                listing.update((path, set()) for path in paths)
                continue
            listing.update((path, {ALIAS + self._name(item)}) for path in paths)
            if isinstance(item, Item):
                listing[self.main_paths[item]] = set(self._facts(item))
        for crate in {item.crate for item in self.main_paths}:
            self._add_implementations(crate, listing)
        return listing

    def _rank(self, item: Item, path: str) -> tuple[bool, bool, bool, int, str]:
        facts = self.released.get(path)
        was_main = facts is not None and not any(fact.startswith(ALIAS) for fact in facts)
        parts = path.split()[1].split("::")
        is_foreign = parts[0] != item.crate.root.name
        return not was_main, is_foreign, parts[-1] != item.name, len(parts), path

    def _name(self, item: Item | str) -> str:
        if isinstance(item, Item):
            return self.main_paths[item].split()[1] if item in self.main_paths else item.name
        # The standard library moves items between private modules, but `std::io` stays.
        parts = item.split("::")
        return f"{parts[1]}::{parts[-1]}" if parts[0] in {"core", "alloc", "std"} else item

    def _renderer(self, crate: Crate) -> Renderer:
        return Renderer(lambda number: self._name(self.workspace.resolve(crate, number)))

    def _facts(self, item: Item, name: str = "") -> Iterator[str]:
        """Describes an item. Only a member has a `name`: other items are named by their paths."""
        render = self._renderer(item.crate)
        body = item.body
        match item.kind:
            case "function":
                yield render.function(name, body)
                if body["header"]["is_const"]:
                    yield f"const fn {name}".strip()
            case "constant" | "static" | "assoc_const":
                yield f"const {name or '_'}: {render.type(body['type'])}"
            case "type_alias" | "assoc_type":
                value = f" = {render.type(body['type'])}" if body["type"] else ""
                yield f"type {name or '_'}{self._generics(item)}{value}"
            case "struct":
                yield f"struct{self._generics(item)}"
                yield from self._fields(item, "Self")
            case "enum":
                yield f"enum{self._generics(item)}"
                variants = item.children(body["variants"])
                if "non_exhaustive" not in item.attributes:
                    # The order decides casts, derived comparisons and encodings.
                    yield f"exhaustive {', '.join(variant.name for variant in variants)}"
                for variant in variants:
                    yield from self._fields(variant, variant.name)
                    if discriminant := variant.body["discriminant"]:
                        yield f"{variant.name} = {discriminant['value']}"
            case "trait":
                yield f"{'unsafe ' * body['is_unsafe']}trait{self._generics(item)}"
                if body["is_dyn_compatible"]:
                    yield "dyn compatible"
                for member in item.children(body["items"]):
                    yield from self._facts(member, member.name)
                    default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}
                    if not member.body[default[member.kind]]:
                        yield REQUIRES + member.name
            case "macro" | "variant":
                pass
            case kind:
                raise ValueError(f"{item.name} has the unknown kind {kind}")

    def _generics(self, item: Item) -> str:
        render = self._renderer(item.crate)
        generics = item.body["generics"]
        bounds = render.bounds(item.body.get("bounds", []))
        return render.parameters(generics) + (bounds and f": {bounds}") + render.where(generics)

    def _fields(self, item: Item, name: str) -> Iterator[str]:
        """Describes a struct or a variant."""
        numbers: Json = []
        has_private = False
        shape = ""
        match item.body["kind"]:
            case {"tuple": numbers}:
                has_private = None in numbers
                shape = f"({', '.join('_' * len(numbers))})"
            case {"plain": named} | {"struct": named}:
                numbers = named["fields"]
                has_private = named["has_stripped_fields"]
                names = sorted(field.name for field in item.children(numbers))
                shape = f" {{ {', '.join(names)} }}"
        if not has_private and "non_exhaustive" not in item.attributes:
            yield f"literal {name}{shape}"
        elif item.kind == "variant":
            yield f"variant {name}"
        for field in item.children(numbers):
            yield f"{name}.{field.name}: {self._renderer(item.crate).type(field.body)}"

    def _add_implementations(self, crate: Crate, listing: Listing) -> None:
        render = self._renderer(crate)
        for block in crate.root.children(list(crate.index)):
            # rustdoc repeats a blanket implementation for every type that it covers.
            if block.kind != "impl" or block.body["blanket_impl"] or block.body["is_negative"]:
                continue
            body = block.body
            trait = render.path(body["trait"]) if body["trait"] else ""
            owner = self._owner(block)
            if owner is None or trait.split("::")[-1] in UNSTABLE_TRAITS:
                continue
            facts = listing[self.main_paths[owner]]
            subject = render.type(body["for"])
            parameters = render.parameters(body["generics"])
            where = render.where(body["generics"])
            is_plain = subject == self._name(owner) and not where
            header = f"impl{parameters} {trait and trait + ' for '}{subject}{where}"
            if trait:
                facts.add(IMPLEMENTS + trait if is_plain else header)
            for member in block.children(body["items"]):
                # A trait determines the signatures of its methods.
                if not trait or member.kind == "assoc_type":
                    suffix = "" if is_plain and not trait else f" in {header}"
                    facts.update(fact + suffix for fact in self._facts(member, member.name))

    def _owner(self, block: Item) -> Item | None:
        """Returns the first public item that the header of an `impl` block names."""
        named: list[Item | str] = []

        def collect(number: int) -> str:
            named.append(self.workspace.resolve(block.crate, number))
            return ""

        Renderer(collect).type(block.body["for"])
        if block.body["trait"]:
            Renderer(collect).path(block.body["trait"])
        own = [item for item in named if isinstance(item, Item)]
        return own[0] if own and all(item in self.main_paths for item in own) else None
