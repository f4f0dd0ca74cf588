"""Lets two systems take turns, and prints their readings side by side. Also has the flags that every comparison takes."""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from .cluster import Cluster, Options
from .records import emit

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
        emit(server=self.systems[side], **readings)
        for name, value in readings.items():
            self.results[name][side].append(value)
            print(f"{self.systems[side]}: {name}: {value:,.2f}", file=sys.stderr)

    def print_medians(self) -> None:
        print(" | ".join(["measure", "rounds", *self.systems, "ratio within a round (range)"]))
        for name, sides in self.results.items():
            row = [name, str(max(map(len, sides))), *(f"{statistics.median(values):,.2f}" if values else "-" for values in sides)]
            if ratios := [ours / theirs for values in sides[1:] for ours, theirs in zip(sides[0], values) if theirs]:
                row.append(median_and_range(ratios))
            print(" | ".join(row))


def medians(rows: Iterable[Sequence[float]]) -> list[float]:
    """The median of each column."""
    return [statistics.median(column) for column in zip(*rows, strict=True)]


def median_and_range(ratios: list[float], width: int = 1) -> str:
    return f"{statistics.median(ratios):{width}.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def measure_rate(cluster: Cluster, name: str, unit: str, load: Callable[[], float]) -> Readings:
    """`load` returns how many units it has moved."""
    start, client_s, servers_s = time.monotonic(), time.process_time(), cluster.cpu_seconds()
    units = load()
    elapsed_s = time.monotonic() - start
    return {
        f"{name}, {unit}/s": units / elapsed_s,
        f"{name}, cores used by the client": (time.process_time() - client_s) / elapsed_s,
        f"{name}, cores used by the servers": (cluster.cpu_seconds() - servers_s) / elapsed_s,
    }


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
