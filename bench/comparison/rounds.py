"""Lets two systems take turns, and prints their readings side by side. Also has the flags that every comparison takes."""

from __future__ import annotations

import argparse
import signal
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from .cluster import Options

Readings = dict[str, float]


class Comparison:
    """The readings of flotilla, which is side 0, and of at most one other system."""

    def __init__(self, options: Options, systems: list[str]) -> None:
        self.systems, self.rounds = systems, options.rounds
        self.deadline = time.monotonic() + options.budget
        self.results: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in systems])

    def turns(self) -> Iterator[tuple[int, int]]:
        """Yields a round's number and a side. The side that begins alternates."""
        for number in range(self.rounds):
            start = time.monotonic()
            for side in sorted(range(len(self.systems)), reverse=number % 2 == 1):
                yield number, side
            if 2 * time.monotonic() - start > self.deadline:
                return

    def record(self, side: int, readings: Readings) -> None:
        for name, value in readings.items():
            self.results[name][side].append(value)
            print(f"{self.systems[side]}: {name}: {value:,.2f}", file=sys.stderr)

    def print_medians(self) -> None:
        print(" | ".join(["measure", "rounds", *self.systems, "ratio within a round (range)"]))
        for name, sides in self.results.items():
            row = [name, str(max(map(len, sides))), *(f"{statistics.median(values):,.2f}" if values else "-" for values in sides)]
            if ratios := sorted(ours / theirs for values in sides[1:] for ours, theirs in zip(sides[0], values) if theirs):
                row.append(f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")
            print(" | ".join(row))


def timed(action: Callable[[], object]) -> float:
    start = time.monotonic()
    action()
    return time.monotonic() - start


def absolute_path(path: str) -> str:
    """Servers run in their own folder."""
    return str(Path(path).resolve())


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=absolute_path, help="flotilla, fully optimised")
    parser.add_argument("--set", action="append", default=[], metavar="SETTING=VALUE", help="for each flotilla node")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--budget", type=float, default=225, help="no further round starts that would end after this many seconds")
    parser.add_argument("--seconds", type=float, default=2, help="of each rate")
    parser.add_argument("--data", type=Path, help="a folder on the disk to measure; default the temporary folder")
    parser.add_argument("--port", type=int, default=8800, help="the first of 40 ports")
    return parser


def clean_up_on_sigterm() -> None:
    """Makes SIGTERM stop the servers and delete their data."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
