#!/usr/bin/env python3
"""Holds the machine code of the debug build against the budgets in code-size.tsv: code_size.py [--write]

Compile time follows the amount of code, which unlike time does not vary with the machine's load. A crate's figure
includes the generic code that it instantiates. --write sets each budget a little above today's figure.
"""

import json
import math
import platform
import subprocess
import sys
from pathlib import Path

BUDGETS = Path(__file__).with_name("code-size.tsv")

# Room for ordinary changes, and for incremental builds, which inline differently.
HEADROOM, HEADROOM_MIN = 0.1, 20

# Generic code that is easily multiplied, each with the mangled name of a function that every copy has once.
FAMILIES = {"stable sorts": "4sort6stable5drift4sort", "task types": "7runtime4task3raw4poll"}


def list_functions(file: str) -> dict[str, int]:
    """Each function's size by its mangled name."""
    listing = subprocess.run(["nm", "-S", "--defined-only", file], capture_output=True, text=True, check=True)
    rows = (line.split() for line in listing.stdout.splitlines())
    return {row[3]: int(row[1], 16) for row in rows if len(row) == 4 and row[2] in "tTW"}


def measure() -> dict[str, int]:
    build = ["cargo", "build", "--locked", "-p", "flotilla", "--message-format=json-render-diagnostics"]
    figures = {"KiB of third-party crates": 0}
    for message in map(json.loads, subprocess.check_output(build).splitlines()):
        if program := message.get("executable"):
            functions = list_functions(program)
            figures["KiB of the linked program"] = sum(functions.values()) >> 10
            figures |= {family: sum(mark in name for name in functions) for family, mark in FAMILIES.items()}
        for library in (file for file in message.get("filenames", []) if file.endswith(".rlib")):
            crate = message["target"]["name"] if message["package_id"].startswith("path+") else "third-party crates"
            name = f"KiB of {crate}"
            figures[name] = figures.get(name, 0) + (sum(list_functions(library).values()) >> 10)
    if not all(figures.get(family) for family in FAMILIES):
        sys.exit(f"the program lacks a function of {FAMILIES}: their names have changed")
    return dict(sorted(figures.items()))


def main() -> None:
    if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        print("skipped: the budgets are for Linux on x86-64")
        return
    figures = measure()
    if sys.argv[1:] == ["--write"]:
        rows = (
            f"{value + max(math.ceil(value * HEADROOM), HEADROOM_MIN)}\t{name}\n" for name, value in figures.items()
        )
        BUDGETS.write_text("".join(rows))
    budgets = {name: int(value) for value, name in (row.split("\t") for row in BUDGETS.read_text().splitlines())}
    for name, value in figures.items():
        print(f"{value:7} {name}; the budget is {budgets.get(name, 0)}")
    if over := [name for name, value in figures.items() if value > budgets.get(name, 0)]:
        sys.exit(f"over budget: {', '.join(over)}\nSee 'Build time' in CONTRIBUTING.md.")


if __name__ == "__main__":
    main()
