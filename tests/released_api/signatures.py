"""Renders rustdoc's types, bounds and signatures in Rust syntax, without parameter names."""

from collections.abc import Callable, Iterable

from exports import Json


def _angled(parts: Iterable[str]) -> str:
    joined = ", ".join(parts)
    return f"<{joined}>" if joined else ""


class Renderer:
    """Renders what one crate has declared. Unknown syntax is an error."""

    def __init__(self, name_of: Callable[[int], str]) -> None:
        self.name_of = name_of

    def type(self, node: Json) -> str:
        match node:
            case {"resolved_path": path}:
                return self.path(path)
            case {"generic": name} | {"primitive": name}:
                return str(name)
            case {"tuple": [only]}:
                return f"({self.type(only)},)"
            case {"tuple": items}:
                return f"({', '.join(map(self.type, items))})"
            case {"slice": item}:
                return f"[{self.type(item)}]"
            case {"array": {"type": item, "len": length}}:
                return f"[{self.type(item)}; {length}]"
            case {"borrowed_ref": {"lifetime": lifetime, "is_mutable": mutable, "type": target}}:
                return f"&{lifetime + ' ' if lifetime else ''}{'mut ' * mutable}{self.type(target)}"
            case {"raw_pointer": {"is_mutable": mutable, "type": target}}:
                return f"*{'mut' if mutable else 'const'} {self.type(target)}"
            case {"impl_trait": bounds}:
                return f"impl {self.bounds(bounds)}"
            case {"dyn_trait": {"traits": traits, "lifetime": lifetime}}:
                names = sorted(self._binder(bound) + self.path(bound["trait"]) for bound in traits)
                return "dyn " + " + ".join([*names, lifetime] if lifetime else names)
            case {"function_pointer": pointer}:
                return self._binder(pointer) + self._signature("", pointer)
            case {"qualified_path": {"self_type": owner, "trait": trait, "name": name} as path}:
                cast = f" as {self.path(trait)}" if trait else ""
                return f"<{self.type(owner)}{cast}>::{name}{self._arguments(path['args'])}"
        raise ValueError(f"unknown type: {node}")

    def path(self, node: Json) -> str:
        return self.name_of(node["id"]) + self._arguments(node["args"])

    def bounds(self, nodes: list[Json]) -> str:
        return " + ".join(sorted(map(self._bound, nodes)))

    def function(self, name: str, node: Json) -> str:
        generics = node["generics"]
        return self._signature(name + self.parameters(generics), node) + self.where(generics)

    def parameters(self, generics: Json) -> str:
        """Renders the generic parameters. Their bounds are part of `where`."""
        rendered = []
        for parameter in generics["params"]:
            match parameter["kind"]:
                case {"type": {"is_synthetic": True}}:
                    continue
                case {"type": {"default": default}} if default:
                    suffix = f" = {self.type(default)}"
                case {"const": {"type": kind, "default": default}}:
                    suffix = f": {self.type(kind)}" + (f" = {default}" if default else "")
                case _:
                    suffix = ""
            rendered.append(parameter["name"] + suffix)
        return _angled(rendered)

    def where(self, generics: Json) -> str:
        """Renders all bounds, wherever and in whichever order the source has them."""
        clauses: set[str] = set()
        for parameter in generics["params"]:
            match parameter["kind"]:
                case {"type": {"is_synthetic": False, "bounds": bounds}}:
                    clauses.update(f"{parameter['name']}: {self._bound(bound)}" for bound in bounds)
                case {"lifetime": {"outlives": lifetimes}}:
                    clauses.update(f"{parameter['name']}: {other}" for other in lifetimes)
        for predicate in generics["where_predicates"]:
            match predicate:
                case {"bound_predicate": {"type": bounded, "bounds": bounds} as clause}:
                    subject = self._binder(clause) + self.type(bounded)
                    clauses.update(f"{subject}: {self._bound(bound)}" for bound in bounds)
                case {"lifetime_predicate": {"lifetime": lifetime, "outlives": lifetimes}}:
                    clauses.update(f"{lifetime}: {other}" for other in lifetimes)
                case _:
                    raise ValueError(f"unknown predicate: {predicate}")
        return " where " + ", ".join(sorted(clauses)) if clauses else ""

    def _signature(self, name: str, node: Json) -> str:
        header = node["header"]
        prefix = "async " * header["is_async"] + "unsafe " * header["is_unsafe"]
        inputs = ", ".join(
            "self: " * (parameter == "self") + self.type(kind)
            for parameter, kind in node["sig"]["inputs"]
        )
        return f"{prefix}fn {name}({inputs}){self._output(node['sig']['output'])}"

    def _output(self, node: Json) -> str:
        return f" -> {self.type(node)}" if node else ""

    def _binder(self, node: Json) -> str:
        names = _angled(parameter["name"] for parameter in node["generic_params"])
        return f"for{names} " if names else ""

    def _bound(self, node: Json) -> str:
        match node:
            case {"trait_bound": {"trait": trait, "modifier": modifier} as bound}:
                marker = "?" if modifier == "maybe" else ""
                return self._binder(bound) + marker + self.path(trait)
            case {"outlives": lifetime}:
                return str(lifetime)
            case {"use": captures}:
                return f"use<{', '.join(name for entry in captures for name in entry.values())}>"
        raise ValueError(f"unknown bound: {node}")

    def _arguments(self, node: Json) -> str:
        match node:
            case None:
                return ""
            case {"angle_bracketed": {"args": arguments, "constraints": constraints}}:
                return _angled(map(self._argument, arguments + constraints))
            case {"parenthesized": {"inputs": inputs, "output": output}}:
                return f"({', '.join(map(self.type, inputs))}){self._output(output)}"
        raise ValueError(f"unknown arguments: {node}")

    def _argument(self, node: Json) -> str:
        match node:
            case {"type": kind}:
                return self.type(kind)
            case {"lifetime": text} | {"const": {"expr": text}}:
                return str(text)
            case {"name": name, "binding": {"equality": term}}:
                return f"{name} = {self._argument(term)}"
            case {"name": name, "binding": {"constraint": bounds}}:
                return f"{name}: {self.bounds(bounds)}"
        raise ValueError(f"unknown argument: {node}")
