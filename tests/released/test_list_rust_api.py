"""What the lists promise of a crate `node` that re-exports a module of the internal `node_engine`."""

import unittest

from list_rust_api import programs
from rustdoc import Json, Release

GENERICS: Json = {"params": [], "where_predicates": []}
BYTE = {"primitive": "u8"}
HIDDEN = [{"other": "#[doc(hidden)]"}]
PATHS = {
    "1": {"path": ["node_engine", "api"], "kind": "module"},
    "2": {"path": ["node_engine", "api", "Store"], "kind": "struct"},
    "3": {"path": ["node_engine", "Index"], "kind": "struct"},
}


def entry(name: str, kind: str, inner: Json, **more: Json) -> Json:
    return {"crate_id": 0, "name": name, "docs": None, "attrs": [], "deprecation": None, "inner": {kind: inner}, **more}


def named(item_id: int) -> Json:
    return {"resolved_path": {"id": item_id, "path": PATHS[str(item_id)]["path"][-1], "args": None}}


def method(name: str, output: Json, **more: Json) -> Json:
    header, signature = {"is_const": False, "is_async": False}, {"inputs": [], "output": output}
    return entry(name, "function", {"sig": signature, "generics": GENERICS, "header": header}, **more)


def struct(name: str, fields: list[int], impls: list[int]) -> Json:
    kind = {"plain": {"fields": fields, "has_stripped_fields": False}}
    return entry(name, "struct", {"kind": kind, "generics": GENERICS, "impls": impls})


def reexporter(name: str, item_id: int) -> Json:
    use = entry("", "use", {"id": item_id, "name": name, "is_glob": False})
    return {"root": 0, "paths": PATHS, "index": {"0": entry("", "module", {"items": [4]}), "4": use}}


def engine() -> Json:
    block = {"trait": None, "blanket_impl": None, "is_negative": False, "for": named(2), "generics": GENERICS}
    index = {
        "0": entry("node_engine", "module", {"items": [1, 3]}, docs="Internal: an engine."),
        "1": entry("api", "module", {"items": [2, 11]}),
        "2": struct("Store", [4, 5], [6]),
        "3": struct("Index", [], []),
        "4": entry("size", "struct_field", BYTE),
        "5": entry("field_for_sibling", "struct_field", BYTE, attrs=HIDDEN),
        "6": entry("", "impl", {**block, "items": [7, 8, 9, 10]}),
        "7": method("new", named(2)),
        "8": method("method_for_sibling", BYTE, attrs=HIDDEN),
        "9": method("old_name", BYTE, attrs=HIDDEN, deprecation={"since": None, "note": "use `new`"}),
        "10": method("index", named(3)),
        "11": entry("module_for_sibling", "module", {"items": []}, attrs=HIDDEN),
    }
    return {"root": 0, "paths": PATHS, "index": index}


class InternalItems(unittest.TestCase):
    def test_only_released_paths_and_members_are_listed(self) -> None:
        release = Release({"app": reexporter("Store", 2), "node": reexporter("api", 1), "node_engine": engine()})
        self.assertEqual(list(release.exports), ["app", "node"])
        self.assertEqual(
            [line for path, item in release.exports["node"] for line in programs(release, path, item)],
            [
                "use node::api;",
                "fn f() -> node::api::Store { <node::api::Store>::new() }",
                "fn f() -> u8 { <node::api::Store>::old_name() }",
                (
                    "fn f(a: &node::api::Store) { match a { "
                    "node::api::Store { size: _size, .. } => { let _: *const u8 = _size; } } }"
                ),
            ],
        )


if __name__ == "__main__":
    unittest.main()
