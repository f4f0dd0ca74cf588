"""Reads rustdoc's JSON, as Rust 1.95 writes it: the public paths of a release, and its types as source text."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

Json = Any

# rustdoc names an item of another crate by the module that defines it, which is often private.
PUBLIC_PATHS = [
    (r"^(core|alloc)::", "std::"),
    (r"^(std::(?!sync::atomic|os::)\w+)::.*::", r"\1::"),
    (r"^std::(option|result|vec|string|boxed|clone|default|future|convert(?!::Inf)|marker(?!::Ph))::", ""),
    (r"^std::\w+::(Fn|FnMut|FnOnce|Eq|PartialEq|Ord|PartialOrd|Iterator|IntoIterator)$", r"\1"),
    (r"^(serde|rand|tracing)_core::", r"\1::"),
    (r"^(axum)_core::(\w+)::(.*::)?", r"\1::\2::"),
    (r"^axum::(routing|extract(?!::ws))::.*::", r"axum::\1::"),
    (r"^axum::(json|extension|error)::", "axum::"),
    (r"^futures_core::", "futures_util::"),
    (r"^clap_builder::.*::", "clap::"),
    (r"^(bytes|http_body|jiff|reqwest|regex(?!::regex::bytes)|rustls|schemars)::.*::", r"\1::"),
    (r"^regex::regex::", "regex::"),
    (r"^(hyper(::body)?)::(error|incoming)::", r"\1::"),
    (r"^tokio::runtime::task::", "tokio::task::"),
    (r"^rustix::(pid|signal)::", "rustix::process::"),
    (r"^(tokio::(?:sync::(?:mpsc|watch|oneshot|broadcast)|signal::unix|\w+)|http::header)::(.*::)?", r"\1::"),
    (r"^http::", "axum::http::"),
]


class UnnameableError(Exception):
    """A type that has no public path."""


def tagged(value: Json) -> tuple[str, Json]:
    """An enum's variant and its content."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def definition_of(crate: Json, item_id: int) -> tuple[str, str]:
    """The defining path and the kind, which identify an item across crates."""
    summary = crate["paths"].get(str(item_id), {"path": [], "kind": ""})
    return "::".join(summary["path"]), summary["kind"]


def is_internal(crate: Json) -> bool:
    return (crate["index"][str(crate["root"])]["docs"] or "").startswith("Internal: ")


class Item:
    def __init__(self, crate: Json, item_id: int) -> None:
        entry = crate["index"][str(item_id)]
        self.crate, self.name, self.definition = crate, entry["name"], definition_of(crate, item_id)
        self.kind, self.inner = tagged(entry["inner"])
        self.is_non_exhaustive = "non_exhaustive" in entry["attrs"]
        # A hidden member is public only for a sibling crate, unless it is a released name that has been replaced.
        self.is_internal = {"other": "#[doc(hidden)]"} in entry["attrs"] and not entry["deprecation"]

    def child(self, item_id: int) -> "Item":
        return Item(self.crate, item_id)


class Release:
    def __init__(self, crates: dict[str, Json]) -> None:
        items = (
            Item(crate, key) for crate in crates.values() for key, it in crate["index"].items() if not it["crate_id"]
        )
        self.items = {item.definition: item for item in items if item.definition[0]}
        self.crate_names = set(crates)
        # An internal crate's items have only the paths under which other crates re-export them.
        roots = {name: Item(crate, crate["root"]) for name, crate in crates.items() if not is_internal(crate)}
        # Every public path; without an item if that is another project's.
        self.exports = {name: list(self.walk(name, root)) for name, root in roots.items()}
        self.main_paths: dict[tuple[str, str], str] = {}
        ranked = [
            (
                path.split("::")[0] != item.definition[0].split("::")[0],
                # An internal crate is named after the one that it was split from.
                not item.definition[0].startswith(path.split("::")[0] + "_"),
                not path.endswith(f"::{item.name}"),
                len(path),
                path,
                item.definition,
            )
            for exports in self.exports.values()
            for path, item in exports
            if item
        ]
        for *_, path, definition in sorted(ranked):
            self.main_paths.setdefault(definition, path)

    def walk(self, path: str, module: Item) -> Iterator[tuple[str, Item | None]]:
        for member in map(module.child, module.inner["items"]):
            is_use = member.kind == "use"
            item = self.items.get(definition_of(module.crate, member.inner["id"])) if is_use else member
            is_glob = is_use and member.inner["is_glob"]
            # A hidden glob exports the replaced names of a `compat.rs`.
            if member.is_internal and not is_glob:
                continue
            if is_glob and not item:
                item = module.child(member.inner["id"])
            inner = path if is_glob else f"{path}::{member.inner['name'] if is_use else member.name}"
            if not is_glob:
                yield inner, item
            if item and item.kind == "module":
                yield from self.walk(inner, item)


@dataclass(frozen=True)
class Printer:
    release: Release
    crate: Json
    self_type: str = "Self"
    # The name for lifetimes that the source leaves out.
    elided: str | None = None

    def lifetime(self, name: str | None) -> str:
        return name if name and name != "'_" else self.elided or name or ""

    def path(self, path: Json) -> str:
        definition = definition_of(self.crate, path["id"])
        name = self.release.main_paths.get(definition)
        if name is None:
            name = definition[0]
            if not name or name.split("::")[0] in self.release.crate_names:
                raise UnnameableError(path["path"])
            for pattern, public in PUBLIC_PATHS:
                name = re.sub(pattern, public, name)
        form, arguments = tagged(path["args"] or "none")
        if form == "parenthesized":
            return name + self.signature(arguments["inputs"], arguments)
        listed = [self.argument(argument) for argument in arguments["args"]] if arguments else []
        for constraint in arguments["constraints"] if arguments else []:
            form, value = tagged(constraint["binding"])
            listed.append(
                constraint["name"] + (f" = {self.argument(value)}" if form == "equality" else f": {self.bounds(value)}")
            )
        return name + angled(listed)

    def argument(self, argument: Json) -> str:
        form, value = tagged(argument)
        return (
            self.lifetime(value) if form == "lifetime" else self.type(value) if form == "type" else str(value["expr"])
        )

    def signature(self, inputs: list[Json], function: Json) -> str:
        inner = replace(self, elided=None)
        return f"({', '.join(map(inner.type, inputs))}){inner.output(function)}"

    def output(self, function: Json) -> str:
        return f" -> {self.type(function['output'])}" if function["output"] else ""

    def type(self, kind: Json) -> str:
        form, value = tagged(kind)
        match form:
            case "resolved_path":
                return self.path(value)
            case "generic" | "primitive":
                return {"Self": self.self_type, "never": "!"}.get(value, str(value))
            case "tuple":
                return f"({', '.join(map(self.type, value))}{',' * (len(value) == 1)})"
            case "slice":
                return f"[{self.type(value)}]"
            case "array":
                return f"[{self.type(value['type'])}; {value['len']}]"
            case "borrowed_ref":
                lifetime, target = self.lifetime(value["lifetime"]), self.type(value["type"])
                target = f"({target})" if target.startswith(("dyn ", "impl ")) else target
                return f"&{lifetime and lifetime + ' '}{'mut ' * value['is_mutable']}{target}"
            case "impl_trait":
                return f"impl {self.bounds(value)}"
            case "dyn_trait":
                lifetimes = [self.lifetime(value["lifetime"])] if value["lifetime"] else []
                return f"dyn {' + '.join([*map(self.trait, value['traits']), *lifetimes])}"
            case "function_pointer":
                return binder(value) + "fn" + self.signature([it for _, it in value["sig"]["inputs"]], value["sig"])
            case "qualified_path":
                cast = f" as {self.path(value['trait'])}" if value["trait"]["path"] else ""
                arguments = map(self.argument, tagged(value["args"])[1]["args"] if value["args"] else [])
                return f"<{self.type(value['self_type'])}{cast}>::{value['name']}{angled(list(arguments))}"
        raise ValueError(f"unknown form of type: {kind}")

    def trait(self, bound: Json) -> str:
        return binder(bound) + ("?" if bound.get("modifier") == "maybe" else "") + self.path(bound["trait"])

    def bounds(self, bounds: list[Json]) -> str:
        # Only a trait's method must repeat what it captures, and only there is `Self` a parameter.
        forms = ((form, value) for form, value in map(tagged, bounds) if form != "use" or {"param": "Self"} in value)
        return " + ".join(self.bound(form, value) for form, value in forms)

    def bound(self, form: str, value: Json) -> str:
        if form == "use":
            return "use" + angled(["Other" if name == "Self" else name for _, name in map(tagged, value)])
        return self.lifetime(value) if form == "outlives" else self.trait(value)

    def generics(self, *scopes: Json, extra: Sequence[str] = ()) -> tuple[str, str]:
        """The parameter list and the `where` clause for nested scopes together."""
        names, conditions = list(extra), []
        for scope in scopes:
            for name, form, value in parameters_of(scope):
                names.append(f"const {name}: {self.type(value['type'])}" if form == "const" else name)
                bounds = [self.bounds([bound]) for bound in value.get("bounds", [])] + value.get("outlives", [])
                conditions += [f"{name}: {bound}" for bound in bounds]
            for form, it in map(tagged, scope["where_predicates"]):
                if form == "lifetime_predicate":
                    conditions.append(f"{it['lifetime']}: {' + '.join(it['outlives'])}")
                else:
                    conditions.append(f"{binder(it)}{self.type(it['type'])}: {self.bounds(it['bounds'])}")
        ordered = sorted(dict.fromkeys(names), key=lambda name: not name.startswith("'"))
        return angled(ordered), f" where {', '.join(dict.fromkeys(conditions))}" if conditions else ""

    @staticmethod
    def arguments_of(scope: Json, with_lifetimes: bool = True) -> str:
        return angled([name for name, form, _ in parameters_of(scope) if with_lifetimes or form != "lifetime"])


def parameters_of(scope: Json) -> list[tuple[str, str, Json]]:
    """Without those that stand for an `impl Trait` argument."""
    parameters = [(parameter["name"], *tagged(parameter["kind"])) for parameter in scope["params"]]
    return [parameter for parameter in parameters if not parameter[2].get("is_synthetic")]


def binder(bound: Json) -> str:
    return f"for{angled([it['name'] for it in bound['generic_params']])} " if bound["generic_params"] else ""


def angled(names: list[str]) -> str:
    return f"<{', '.join(names)}>" if names else ""
