"""Selects figures from the JSON objects that benchmarks print. A figure that is absent is an error, never a zero."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from typing import Any

from .error import FigureError

Record = dict[str, Any]


class Records:
    """Flat records in the order of their measurement, so that the rounds of two systems pair up."""

    def __init__(self, records: Iterable[Record], selection: Record | None = None) -> None:
        self.records, self.selection = list(records), selection or {}

    def where(self, **fields: object) -> Records:
        matching = (each for each in self.records if all(each.get(name) == value for name, value in fields.items()))
        return Records(matching, self.selection | fields)

    def values(self, pattern: str) -> list[Any]:
        """Those of the field in all records that have it. `*` matches the sizes that some names contain."""
        fields = (field for record in self.records for field in record.items())
        if not (values := [value for name, value in fields if value is not None and fnmatchcase(name, pattern)]):
            raise FigureError(f"no record has {pattern!r}" + (f" where {self.selection}" if self.selection else ""))
        return values

    def distinct(self, pattern: str) -> list[Any]:
        return list(dict.fromkeys(self.values(pattern)))

    def by(self, name: str) -> list[tuple[Any, Records]]:
        """Each value of the field with its records."""
        return [(value, self.where(**{name: value})) for value in self.distinct(name)]


def flatten(record: Record) -> Iterator[Record]:
    """Gives one record for each of the `rounds`, and names nested fields as `puts.ops_per_s`."""
    flat: Record = {}
    for name, value in record.items():
        if isinstance(value, dict):
            flat |= {f"{name}.{inner}": figure for inner, figure in value.items()}
        elif name != "rounds":
            flat[name] = value
    return (flat | each for each in record.get("rounds", [{}]))
