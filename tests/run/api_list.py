"""Turns rustdoc's JSON into lines of the form `PATH: DESCRIPTION`, one for each fact that a caller can rely on.

Names of parameters, deprecations and private module paths are left out, because changing them breaks no caller.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Any

Json = Any
# The kind of an item and the path of its definition. Unlike rustdoc's ids, it is the same in every crate.
Key = tuple[str, ...]

# Traits that stable Rust cannot name, and those that follow from private fields of dependencies.
UNLISTED_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe", "RefUnwindSafe"}


def tagged(value: Json) -> tuple[str, Json]:
    """The variant and the content of a serialized Rust enum."""
    tag, content = (value, None) if isinstance(value, str) else next(iter(value.items()))
    return tag, content


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def key_of(crate: Json, item_id: int) -> Key:
    entry = crate["paths"][str(item_id)]
    return (entry["kind"], *entry["path"])


class Api:
    """The public items of some crates. An item with several paths goes by the one in `preferred`, or the shortest."""

    def __init__(self, crates: dict[str, Json], preferred: Collection[str] = ()) -> None:
        self.preferred = preferred
        self.items: dict[Key, tuple[Json, Json]] = {}
        self.paths: dict[Key, set[str]] = defaultdict(set)
        for crate in crates.values():
            for item_id, item in crate["index"].items():
                if item["crate_id"] == 0 and item_id in crate["paths"]:
                    self.items[key_of(crate, item_id)] = (crate, item)
        for name in crates:
            self.walk(("module", name), name)

    def walk(self, module: Key, prefix: str) -> None:
        self.walk_children(*self.items[module], prefix)

    def walk_children(self, crate: Json, parent: Json, prefix: str) -> None:
        _, content = tagged(parent["inner"])
        for child in content.get("variants") or content["items"]:
            item = crate["index"][str(child)]
            target = item["inner"].get("use", item)
            if target.get("is_glob"):
                local = crate["index"].get(str(target["id"]))
                owner, source = (crate, local) if local else self.items[key_of(crate, target["id"])]
                self.walk_children(owner, source, prefix)
                continue
            key, path = key_of(crate, target["id"]), f"{prefix}::{target['name']}"
            self.paths[key].add(path)
            if key[0] == "module" and key in self.items:
                self.walk(key, path)

    def name(self, key: Key) -> str:
        if key in self.items and key in self.paths:
            home = f"{key[1]}::"
            return min(self.paths[key], key=lambda p: (p not in self.preferred, not p.startswith(home), len(p), p))
        # Other projects move definitions between their private modules and crates.
        if key[1] in ("std", "core", "alloc"):
            return f"{key[2]}::{key[-1]}" if key[2] in ("io", "fmt") else key[-1]
        return f"{key[1].removesuffix('_core')}::{key[-1]}"

    def lines(self, roots: Collection[str], name_only: Collection[str] = ()) -> set[str]:
        """Lists the crates and items in `roots`, and all that their signatures lead to, except through `name_only`."""
        seen = {key for key, paths in self.paths.items() for p in paths if p in roots or p.split("::")[0] in roots}
        pending, lines = list(seen), set()
        while pending:
            key = pending.pop()
            name = self.name(key)
            for path in self.paths[key] - {name}:
                if path.split("::")[0] in roots or path.startswith(f"{key[1]}::"):
                    lines.add(f"{path}: use {name}")
            if name in name_only:
                lines.add(f"{name}: name only")
            elif key in self.items:
                crate, item = self.items[key]
                printer = Printer(self, crate)
                lines.update(printer.item(name, item))
                found = {used for used in printer.used if used in self.paths} - seen
                seen |= found
                pending += found
        return lines


class Printer:
    """Prints items of one crate, and collects the items that they mention."""

    def __init__(self, api: Api, crate: Json) -> None:
        self.api = api
        self.crate = crate
        self.used: set[Key] = set()
        self.self_type = "Self"

    def children(self, ids: Iterable[int | None]) -> list[Json]:
        return [self.crate["index"][str(child)] for child in ids if child is not None]

    def item(self, path: str, item: Json, role: str = "") -> Iterator[str]:
        kind, it = tagged(item["inner"])
        is_open = "non_exhaustive" in item["attrs"]
        match kind:
            case "module" | "macro":
                yield f"{path}: {kind}"
            case "function":
                yield f"{path}: {role}{self.function(it)}"
                # On a line of its own, so that a function may become const.
                if it["header"]["is_const"]:
                    yield f"{path}: is const"
            case "constant" | "assoc_const" | "static":
                yield f"{path}: {role}{'static' if kind == 'static' else 'const'} {self.type(it['type'])}"
            case "type_alias" | "assoc_type":
                bounds = f": {self.bounds(it['bounds'])}" if it.get("bounds") else ""
                value = f" = {self.type(it['type'])}" if it["type"] else ""
                yield f"{path}: {role}type{self.generics(it['generics'])}{bounds}{value}"
            case "struct" | "variant":
                yield from self.with_fields(path, kind, it, is_open)
            case "enum":
                yield f"{path}: {'open' if is_open else 'exhaustive'} enum{self.generics(it['generics'])}"
                for variant in self.children(it["variants"]):
                    yield from self.item(f"{path}::{variant['name']}", variant)
            case "trait":
                yield from self.trait(path, it)
            case _:
                raise ValueError(f"{path}: unknown kind of item: {kind}")
        if kind in ("struct", "enum"):
            for block in self.children(it["impls"]):
                yield from self.implementation(path, block["inner"]["impl"])

    def with_fields(self, path: str, kind: str, it: Json, is_open: bool) -> Iterator[str]:
        shape, content = tagged(it["kind"])
        if shape == "tuple":
            ids, is_open, brackets = content, is_open or None in content, "()"
        elif content:
            ids, is_open, brackets = content["fields"], is_open or content["has_stripped_fields"], "{}"
        else:
            ids, brackets = [], ""
        fields = {field["name"]: self.type(field["inner"]["struct_field"]) for field in self.children(ids)}
        if kind == "variant" and not is_open:
            parts = fields.values() if shape == "tuple" else sorted(f"{n}: {t}" for n, t in fields.items())
            yield f"{path}: variant {brackets[:1]}{', '.join(parts)}{brackets[1:]}".rstrip()
            return
        if kind == "variant":
            yield f"{path}: variant {{..}}"
        elif is_open:
            yield f"{path}: open struct{self.generics(it['generics'])}"
        else:
            yield f"{path}: exhaustive struct{self.generics(it['generics'])} {brackets}".rstrip()
        yield from (f"{path}::{name}: field {text}" for name, text in fields.items())

    def trait(self, path: str, it: Json) -> Iterator[str]:
        bounds = f": {self.bounds(it['bounds'])}" if it["bounds"] else ""
        yield f"{path}: trait{self.generics(it['generics'])}{bounds}{' (unsafe)' * it['is_unsafe']}"
        if it["is_dyn_compatible"]:
            yield f"{path}: is dyn compatible"
        for member in self.children(it["items"]):
            kind, content = tagged(member["inner"])
            default = content[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]
            yield from self.item(f"{path}::{member['name']}", member)
            if not default:
                yield f"{path}::{member['name']}: is required"
        for block in self.children(it["implementations"]):
            target = block["inner"]["impl"]["for"].get("resolved_path")
            # The workspace's types list their own traits, if they are covered.
            if not target or key_of(self.crate, target["id"]) not in self.api.items:
                yield from self.implementation(path, block["inner"]["impl"])

    def implementation(self, path: str, it: Json) -> Iterator[str]:
        if it["blanket_impl"] or it["is_negative"]:
            return
        # A conversion to or from a type does not make callers use that type.
        header = Printer(self.api, self.crate)
        self.self_type = header.self_type = header.type(it["for"])
        generics = header.generics(it["generics"])
        target = "" if self.self_type == path else f" for {self.self_type}"
        if not it["trait"]:
            for member in self.children(it["items"]):
                role = f"(impl{generics}{target}) " if target else ""
                yield from self.item(f"{path}::{member['name']}", member, role)
        elif (trait := header.path(it["trait"])) not in UNLISTED_TRAITS:
            members = [(member["name"], member["inner"].get("assoc_type")) for member in self.children(it["items"])]
            types = sorted(f", {name} = {self.type(alias['type'])}" for name, alias in members if alias)
            yield f"{path}: impl{generics} {trait}{target}{''.join(types)}"

    def function(self, it: Json) -> str:
        sig = it["sig"]
        inputs = []
        for name, given in sig["inputs"]:
            text = self.type(given)
            inputs.append(text.replace(self.self_type, "self") if name == "self" else text)
        words = "".join(f"{word} " for word in ("async", "unsafe") if it["header"][f"is_{word}"])
        generics = self.generics(it["generics"]) if "generics" in it else ""
        return f"{words}fn{generics}({', '.join(inputs)}){self.output(sig)}"

    def output(self, sig: Json) -> str:
        return f" -> {self.type(sig['output'])}" if sig["output"] else ""

    def generics(self, it: Json) -> str:
        """Parameters, with the bounds of a `where` clause merged into them."""
        bounds: dict[str, list[Json]] = defaultdict(list)
        defaults = {}
        for param in it["params"]:
            kind, content = tagged(param["kind"])
            if kind == "lifetime":
                bounds[param["name"]] += [{"outlives": other} for other in content["outlives"]]
            elif kind == "const":
                bounds[f"const {param['name']}: {self.type(content['type'])}"] = []
            elif not content["is_synthetic"]:
                bounds[param["name"]] += content["bounds"]
                if content["default"]:
                    defaults[param["name"]] = f" = {self.type(content['default'])}"
        for kind, content in map(tagged, it["where_predicates"]):
            if kind == "lifetime_predicate":
                bounds[content["lifetime"]] += [{"outlives": other} for other in content["outlives"]]
            else:
                bounds[self.type(content["type"])] += content["bounds"]
        return angled([(f"{n}: {self.bounds(b)}" if b else n) + defaults.get(n, "") for n, b in bounds.items()])

    def bounds(self, bounds: list[Json]) -> str:
        parts = set()
        for kind, it in map(tagged, bounds):
            if kind == "trait_bound":
                parts.add("?" * (it["modifier"] == "maybe") + self.path(it["trait"]))
            elif kind == "use":
                parts.add(f"use<{', '.join(tagged(captured)[1] for captured in it)}>")
            else:
                parts.add(it)
        return " + ".join(sorted(parts))

    def path(self, it: Json) -> str:
        key = key_of(self.crate, it["id"])
        self.used.add(key)
        return self.api.name(key) + self.arguments(it["args"])

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, it = tagged(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, it['inputs']))}){self.output(it)}"
        parts = [self.term(argument) for argument in it["args"]]
        for constraint in it["constraints"]:
            kind, value = tagged(constraint["binding"])
            text = f" = {self.term(value)}" if kind == "equality" else f": {self.bounds(value)}"
            parts.append(constraint["name"] + text)
        return angled(parts)

    def term(self, term: Json) -> str:
        kind, it = tagged(term)
        return self.type(it) if kind == "type" else str(it if kind == "lifetime" else it["expr"])

    def type(self, given: Json) -> str:
        kind, it = tagged(given)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return self.self_type if it == "Self" else str(it)
            case "tuple":
                return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                traits = sorted(self.path(bound["trait"]) for bound in it["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, it["lifetime"]]))
            case "function_pointer":
                return self.function(it)
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"unknown kind of type: {kind}")
