#!/usr/bin/env python3
"""Adds a release's public Rust items to the lists in rust/: list_rust_api.py FOLDER

FOLDER holds rustdoc's JSON of the release; CONTRIBUTING.md has the command. Each line of a list is a program that
uses one item as the release allowed, so the compiler decides whether today's code still does.

Left out are the crates whose first line begins with `Internal: `, except for what others re-export, and the items
and members that are `#[doc(hidden)]` and not deprecated. No line is ever removed for that.
"""

import json
import re
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from rustdoc import Item, Json, Printer, Release, UnnameableError, tagged

# These may change in any release: the simulator's faults, and what only the lab uses. `Slots` was an array in
# 26b70b8 and a vector in 4e490113, and cannot be both.
EXEMPT = re.compile(r"raftstore::mutation|GossipPeerIdentity|GossipTuning|SwimStateMachine|Slots.*MaybeUninit")

# Traits that programs cannot name, or that any private field changes.
IGNORED_TRAITS = {"Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "Drop", "UnwindSafe", "RefUnwindSafe"}


def released_members(item: Item, ids: list[int | None]) -> list[Item]:
    members = (item.child(member) for member in ids if member is not None)
    return [member for member in members if not member.is_internal]


def call(printer: Printer, path: str, function: Json, *outer: Json) -> str:
    """A function with the same signature that calls it."""
    inputs, header = function["sig"]["inputs"], function["header"]
    # Without `self`, the result's elided lifetimes need a name.
    borrows_self = bool(inputs) and inputs[0][0] == "self" and "borrowed_ref" in inputs[0][1]
    own = (inputs[0][1]["borrowed_ref"]["lifetime"] or "'this") if borrows_self else None
    # A `self` that is passed by value lends nothing, even if its type has a lifetime.
    lender = int(not borrows_self and len(inputs) > 1 and inputs[0][0] == "self" and "'" in printer.self_type)
    own = "'this" if lender else own
    output = replace(printer, elided=own).output(function["sig"])
    lending = replace(printer, elided=own) if "'this" in output else printer
    names = [chr(ord("a") + place) for place in range(len(inputs))]
    types = [(lending if place == lender else printer).type(kind) for place, (_, kind) in enumerate(inputs)]
    parameters, where = printer.generics(*outer, function["generics"], extra=["'this"] * ("'this" in output))
    explicit = printer.arguments_of(function["generics"], with_lifetimes=False)
    body = f"{path}{explicit and '::' + explicit}({', '.join(names)}){'.await' * header['is_async']}"
    arguments = ", ".join(f"{name}: {kind}" for name, kind in zip(names, types, strict=True))
    qualifiers = "const " * header["is_const"] + "async " * header["is_async"]
    return f"{qualifiers}fn f{parameters}({arguments}){output}{where} {{ {body} }}"


def match_arm(printer: Printer, path: str, item: Item) -> str:
    """Names each field of a struct or variant with its type, and has no `..` where programs need none."""
    form, content = tagged(item.inner["kind"])
    if content is None:
        return f"{path}{' { .. }' * item.is_non_exhaustive} => {{}}"
    ids = content if form == "tuple" else content["fields"]
    fields = released_members(item, ids)
    is_open = item.is_non_exhaustive or len(fields) < len(ids) or (form != "tuple" and content["has_stripped_fields"])
    if form == "tuple" and not is_open:
        pattern = f"({', '.join(f'_{field.name}' for field in fields)})"
    else:
        bindings = [f"{field.name}: _{field.name}" for field in fields] + [".."] * is_open
        pattern = f" {{ {', '.join(bindings)} }}"
    checks = "".join(f" let _: *const {printer.type(field.inner)} = _{field.name};" for field in fields)
    return f"{path}{pattern} => {{{checks} }}"


def shape(printer: Printer, path: str, item: Item) -> Iterator[str]:
    if item.kind == "enum":
        variants = released_members(item, item.inner["variants"])
        arms = [match_arm(printer, f"{path}::{variant.name}", variant) for variant in variants]
        arms += ["_ => {}"] * (item.is_non_exhaustive or len(variants) < len(item.inner["variants"]))
    else:
        arms = [match_arm(printer, path, item)]
    if arms != [f"{path} {{ .. }} => {{ }}"]:
        parameters, where = printer.generics(item.inner["generics"])
        yield f"fn f{parameters}(a: &{printer.self_type}){where} {{ match a {{ {' '.join(arms)} }} }}"


def implementations(outer: Printer, item: Item) -> Iterator[str]:
    """A type's methods, constants and traits."""
    traits: dict[tuple[str, str, str], list[str]] = {}
    for block in (item.child(block).inner for block in item.inner["impls"]):
        trait = block["trait"]
        if block["blanket_impl"] or block["is_negative"] or (trait and trait["path"].split("::")[-1] in IGNORED_TRAITS):
            continue
        try:
            printer = replace(outer, self_type=outer.type(block["for"]))
            if trait:
                name = replace(printer, elided="'static").path(trait)
                # The conditions of an automatic trait lack those of the type.
                scopes = [block["generics"], *[item.inner["generics"]] * block["is_synthetic"]]
                traits.setdefault((*printer.generics(*scopes), printer.self_type), []).append(name)
                continue
        except UnnameableError:
            continue
        for member in released_members(item, block["items"]):
            path = f"<{printer.self_type}>::{member.name}"
            parameters, where = printer.generics(block["generics"])
            try:
                if member.kind == "function":
                    yield call(printer, path, member.inner, block["generics"])
                else:
                    lasting = replace(outer, elided="'static")
                    kind = replace(lasting, self_type=lasting.type(block["for"])).type(member.inner["type"])
                    yield f"fn f{parameters}() -> {kind}{where} {{ {path} }}"
            except UnnameableError as error:
                print(f"{path} is left out: its signature has {error}", file=sys.stderr)
    for (parameters, where, kind), names in traits.items():
        yield f"fn f{parameters}(a: {kind}) -> impl {' + '.join(sorted(names))}{where} {{ a }}"


def implementers(printer: Printer, path: str, item: Item) -> Iterator[str]:
    """One type with the trait's required members, and one with all."""
    trait, printer = printer.self_type, replace(printer, self_type="Self")
    members: list[tuple[str, bool]] = []
    for member in map(item.child, item.inner["items"]):
        name, inner = member.name, member.inner
        # An implementer needs every required member, hidden or not.
        if member.is_internal and (inner.get("has_body") or inner.get("value")):
            continue
        if member.kind == "function":
            parameters, where = printer.generics(inner["generics"])
            inputs = (f"{it if it == 'self' else '_'}: {printer.type(kind)}" for it, kind in inner["sig"]["inputs"])
            output = printer.output(inner["sig"])
            body = "async { loop {} }" if output.startswith(" -> impl") else "loop {}"
            body = "std::iter::empty()" if output.startswith(" -> impl Iterator") else body
            members.append(
                (f"fn {name}{parameters}({', '.join(inputs)}){output}{where} {{ {body} }}", inner["has_body"])
            )
        elif member.kind == "assoc_type":
            parameters, where = printer.generics(inner["generics"])
            members.append((f"type {name}{parameters} = Other::{name}{parameters}{where};", False))
        else:
            members.append((f"const {name}: {printer.type(inner['type'])} = Other::{name};", bool(inner["value"])))
    parameters, _ = printer.generics(item.inner["generics"], extra=[f"Other: {trait}"])
    head = (
        f"struct Own<T>(T); impl{parameters} {trait} for Own<Other> where Self: {printer.bounds(item.inner['bounds'])}"
    )
    yield f"{head} {{ {' '.join(text for text, is_provided in members if not is_provided)} }}"
    yield f"{head} {{ {' '.join(text for text, _ in members)} }}"
    if item.inner["is_dyn_compatible"] and trait == path and "Other::" not in str(members):
        yield f"fn f(_: &dyn {path}) {{}}"


def programs(release: Release, path: str, item: Item | None) -> Iterator[str]:
    if item is None or item.kind in ("module", "macro"):
        yield f"use {path};"
        return
    printer = Printer(release, item.crate)
    if item.kind == "function":
        yield call(printer, path, item.inner)
    elif item.kind in ("constant", "static"):
        yield f"fn f() {{ let _: *const {printer.type(item.inner['type'])} = &{path}; }}"
    else:
        main, arguments = release.main_paths[item.definition], printer.arguments_of(item.inner["generics"])
        printer = replace(printer, self_type=path + arguments)
        parameters, where = printer.generics(item.inner["generics"])
        if item.kind == "trait":
            yield from implementers(printer, path, item) if path == main and item.inner["items"] else [f"use {path};"]
        elif item.kind == "type_alias" or path != main:
            same = printer.type(item.inner["type"]) if path == main else main + arguments
            yield f"fn f{parameters}(a: *const {path}{arguments}) -> *const ({same}){where} {{ a }}"
        else:
            yield from implementations(printer, item)
            yield from shape(printer, path, item)


def main() -> None:
    release = Release({file.stem: json.loads(file.read_text()) for file in sorted(Path(sys.argv[1]).glob("*.json"))})
    for crate, exports in release.exports.items():
        file = Path(__file__).parent / "rust" / f"{crate}.txt"
        lines = file.read_text().splitlines() if file.exists() else []
        for path, item in exports:
            try:
                lines.extend(programs(release, path, item))
            except UnnameableError as error:
                print(f"{path} is listed without {error}", file=sys.stderr)
                lines.append(f"use {path};")
        file.write_text("".join(f"{line}\n" for line in dict.fromkeys(lines) if not EXEMPT.search(line)))


if __name__ == "__main__":
    main()
