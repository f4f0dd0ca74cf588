#!/usr/bin/env python3
"""Measures restore points on three nodes on loopback. The first point, which copies everything, is not measured.

`growth` alternates between a cluster of 100,000 keys and one of 1,000,000, with 1,000 changes before each point. It exits with 1
if a point's median time or stored bytes more than double, or if a pause exceeds 100 ms.

`puts` loads two clusters at once, so that a change in the machine's speed affects both. They take turns in having a recorder.
Its own CPU time slows both, so its share is deducted. The script exits with 1 if points cost more than 5% of the puts, or if a
pause exceeds 100 ms. It needs the feature `bench`. Points come every 10 s; --every=60 measures the default schedule.
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import harness
from backup import import_keys, wait_until_idle
from comparison.records import emit, exit_code

CHANGES = 1000
PAUSE_MS_MAX = 100

Row = dict[str, float]


class Recorder:
    """A running `flotilla restore-point record`, and the points that it has printed."""

    def __init__(self, cluster: harness.Cluster, sandbox: harness.Sandbox, every_s: int) -> None:
        self.sandbox, self.output = sandbox, sandbox.folder / "points.json"
        flags = [f"--every={every_s}s", "--output=json", f"--nodes={cluster.address('http')}"]
        with self.output.open("w") as output:
            words = [cluster.binary, "restore-point", "record", str(sandbox.folder / "points"), *flags]
            self.pid: int = sandbox.start(*words, stdout=output, stop_signal=signal.SIGINT).pid

    def points(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.output.read_text().split("\n")[:-1]]

    def next_point(self, seen: int) -> dict[str, Any]:
        self.sandbox.wait_until("a restore point", lambda: len(self.points()) > seen)
        return self.points()[seen]


@contextmanager
def recording(cluster: harness.Cluster, every_s: int) -> Iterator[Recorder]:
    """Begins after the first point."""
    with harness.Sandbox() as sandbox:
        recorder = Recorder(cluster, sandbox, every_s)
        recorder.next_point(0)
        yield recorder


def start_cluster(stack: ExitStack, binary: str, port: int) -> harness.Cluster:
    cluster = stack.enter_context(harness.Cluster(binary, {"http": port, "peer": port + 3}))
    cluster.start_nodes()
    return cluster


def summarise(title: str, rows: list[Row]) -> Row:
    """Prints the median and the range of each column, and returns the medians."""
    print(title)
    for row in rows:
        emit(title=title, **row)
    columns = {name: [row[name] for row in rows] for name in rows[0]}
    for name, values in columns.items():
        print(f"  {name}: {median(values):.1f} ({min(values):.1f} to {max(values):.1f})")
    return {name: median(values) for name, values in columns.items()}


def measure_point(cluster: harness.Cluster, recorder: Recorder, keys: int, value_bytes: int) -> Row | None:
    """`None` if the changes were split between two points."""
    seen = len(recorder.points())
    import_keys(cluster, random.sample(range(keys), CHANGES), value_bytes)
    point = recorder.next_point(seen)
    if point["changes"] < CHANGES:
        recorder.next_point(seen + 1)
        return None
    stored = sum(file.stat().st_size for file in Path(point["folder"]).iterdir())
    names = ("changes", "duration_ms", "pause_ms", "written_bytes", "is_resync")
    return {"stored_bytes": stored, **{name: point[name] for name in names}}


def measure_growth(stack: ExitStack, options: argparse.Namespace) -> bool:
    sizes = [options.keys, 10 * options.keys]
    clusters = [start_cluster(stack, options.binary, options.port + offset) for offset in (0, 6)]
    for keys, cluster in zip(sizes, clusters, strict=True):
        import_keys(cluster, range(keys), options.value_bytes)
        wait_until_idle(cluster)
    recorders = [stack.enter_context(recording(cluster, options.every or 4)) for cluster in clusters]
    rows: dict[int, list[Row]] = {keys: [] for keys in sizes}
    for keys, cluster, recorder in list(zip(sizes, clusters, recorders, strict=True)) * options.rounds:
        attempt = partial(measure_point, cluster, recorder, keys, options.value_bytes)
        rows[keys].append(harness.wait_for("a point with all changes", attempt))
    small, large = (summarise(f"{keys:,} keys", rows[keys]) for keys in sizes)
    time_ratio, bytes_ratio = (large[name] / small[name] for name in ("duration_ms", "stored_bytes"))
    pause_ms: int = max(point["pause_ms"] for recorder in recorders for point in recorder.points())
    print(f"{time_ratio:.2f} times the time, {bytes_ratio:.2f} times the bytes; longest pause {pause_ms} ms")
    return max(time_ratio, bytes_ratio) <= 2 and pause_ms <= PAUSE_MS_MAX


def run_puts(cluster: harness.Cluster, options: argparse.Namespace, every_s: int) -> Row:
    pids = ",".join(str(node.pid) for node in cluster.nodes.values())
    flags = ["--workloads=put", "--in-flight=64", f"--seconds={every_s}", f"--pids={pids}", "--output=json"]
    row = json.loads(cluster.command("bench", "load", *key_flags(options), *flags).splitlines()[-1])
    return {name: row[name] for name in ("ops_per_s", "cpu_us_per_op", "p99_ms", "max_ms")}


def key_flags(options: argparse.Namespace) -> list[str]:
    return [f"--keys={options.hot_keys}", f"--value-bytes={options.value_bytes}"]


def compare_puts(recorded: harness.Cluster, other: harness.Cluster, options: argparse.Namespace) -> Row:
    """The loads last for one interval after their warm-up, and the next point is due early in that time."""
    every_s = options.every or 10
    with recording(recorded, every_s) as recorder, ThreadPoolExecutor() as pool:
        time.sleep(max(0, every_s / 2 - recorder.points()[0]["duration_ms"] / 1000))
        own_s, nodes_s = harness.cpu_seconds(recorder.pid), recorded.cpu_seconds()
        beside, alone = pool.map(lambda cluster: run_puts(cluster, options, every_s), (recorded, other))
        own_share = (harness.cpu_seconds(recorder.pid) - own_s) / (recorded.cpu_seconds() - nodes_s)
        if not (points := recorder.points()[1:]):
            raise AssertionError("no point ended during the load")
    return {
        "puts_per_s_without_points": alone["ops_per_s"],
        **{f"{name}_percent": 100 * beside[name] / alone[name] for name in alone},
        "recorder_cpu_percent": 100 * own_share,
        "cost_percent": 100 * (1 - beside["ops_per_s"] / alone["ops_per_s"] + own_share),
        **{name: max(point[name] for point in points) for name in ("changes", "duration_ms", "pause_ms")},
    }


def measure_puts(stack: ExitStack, options: argparse.Namespace) -> bool:
    clusters = [start_cluster(stack, options.binary, options.port + offset) for offset in (0, 6)]
    for cluster in clusters:
        import_keys(cluster, range(options.keys), options.value_bytes)
        cluster.command("bench", "load", *key_flags(options), "--fill")
        wait_until_idle(cluster)
    rows = [compare_puts(clusters[turn % 2], clusters[1 - turn % 2], options) for turn in range(options.rounds)]
    cost_percent = summarise("with points", rows)["cost_percent"]
    return cost_percent <= 5 and max(row["pause_ms"] for row in rows) <= PAUSE_MS_MAX


def main() -> int:
    measurements = {"growth": measure_growth, "puts": measure_puts}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("measurement", choices=measurements)
    parser.add_argument("binary", help="an optimised flotilla")
    parser.add_argument("--keys", type=int, default=100_000, help="the larger cluster has ten times as many")
    parser.add_argument("--hot-keys", type=int, default=1000, help="how many further keys `puts` writes to")
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--every", type=int, help="seconds between points; 4 for `growth`, 10 for `puts`")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--port", type=int, default=17420, help="the first of twelve ports")
    options = parser.parse_args()
    with ExitStack() as stack:
        return exit_code(measurements[options.measurement](stack, options))


if __name__ == "__main__":
    sys.exit(main())
