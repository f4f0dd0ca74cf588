#!/usr/bin/env python3
"""Three nodes of flotilla beside one Redis that syncs each write: the same commands by redis-benchmark, in turns.

    apt-get install redis-server redis-tools     # on Debian
    bench/redis.py target/dist/flotilla

Everything listens on loopback, and is ended at the end.
"""

from __future__ import annotations

import argparse
import csv
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from comparison.rounds import median_and_range, medians
from harness import Cluster, Process, cpu_seconds, fetch, is_listening

PORTS, REDIS = {"http": 7501, "peer": 7511, "redis": 7521}, 7531
SYNC_EACH_WRITE = ("--appendonly", "yes", "--appendfsync", "always")


class Row(NamedTuple):
    """A command with its connection count and pipeline depth."""

    command: str
    connections: int
    pipeline: int


class Reading(NamedTuple):
    """The result of one run."""

    per_second: float
    p99_ms: float
    cpu_us: float


@contextmanager
def running(flotilla: Path, parent: Path | None, *redis_options: str) -> Iterator[tuple[Cluster, Process]]:
    """Three nodes with Redis listeners, and one Redis."""
    with Cluster(flotilla, PORTS, parent=parent) as cluster:
        redis = cluster.start("redis-server", "--port", str(REDIS), "--bind", "127.0.0.1", "--save", "", *redis_options)
        cluster.start_nodes([f"worker_threads={max(1, (os.cpu_count() or 1) // len(cluster.ids))}"])
        ports = [REDIS, *(cluster.port_of("redis", node) for node in cluster.ids)]
        cluster.wait_until("all listen", lambda: all(map(is_listening, ports)))
        yield cluster, redis


def leader_port(cluster: Cluster) -> int:
    """The Redis port of the data group's leader; requests to it save a hop."""
    groups = json.loads(fetch("GET", cluster.url("/v1/cluster")))["groups"]
    return cluster.port_of("redis", int(groups[0]["leader"]))


def measure(port: int, row: Row, requests: int, pids: list[int]) -> Reading:
    """One run of redis-benchmark."""
    before = sum(map(cpu_seconds, pids))
    command = [
        "redis-benchmark", "-p", str(port), "-t", row.command, "-c", str(row.connections), "-P", str(row.pipeline),
        "-n", str(requests), "-r", "100000", "-d", "256", "--csv",
    ]  # fmt: skip
    run = subprocess.run(command, capture_output=True, text=True, timeout=600, check=True)
    found = list(csv.DictReader(line for line in run.stdout.splitlines() if line.startswith('"')))
    if not found:
        sys.exit(f"redis-benchmark said nothing of {row}: {run.stdout} {run.stderr}")
    spent = sum(map(cpu_seconds, pids)) - before
    return Reading(float(found[0]["rps"]), float(found[0]["p99_latency_ms"]), spent * 1e6 / requests)


def main() -> None:
    """Measures row by row."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("flotilla", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--requests", type=int, default=100_000, help="of each run with 64 connections and more")
    parser.add_argument("--commands", default="set,get")
    parser.add_argument("--connections", default="1,64,256")
    parser.add_argument("--pipelines", default="1,16")
    parser.add_argument("--dir", type=Path, help="the disk that is measured")
    arguments = parser.parse_args()
    rows = [
        Row(command, int(connections), int(pipeline))
        for pipeline in arguments.pipelines.split(",")
        for command in arguments.commands.split(",")
        for connections in arguments.connections.split(",")
    ]
    with running(arguments.flotilla, arguments.dir, *SYNC_EACH_WRITE) as (cluster, redis):
        nodes = [node.pid for node in cluster.nodes.values()]
        print(f"{'':28}{'flotilla, Redis a second':>28}{'ratio':>24}{'p99':>8}{'CPU':>8}")
        for row in rows:
            requests = arguments.requests if row.connections > 1 else arguments.requests // 20 * row.pipeline
            pairs = []
            for _ in range(arguments.rounds):
                ours = measure(leader_port(cluster), row, requests, nodes)
                pairs.append((ours, measure(REDIS, row, requests, [redis.pid])))
            ratios = [ours.per_second / theirs.per_second for ours, theirs in pairs]
            middle, other = map(medians, zip(*pairs))
            title = f"{row.command}, {row.connections} connections, {row.pipeline} at a time"
            print(
                f"{title:36}{middle[0]:>10,.0f}, {other[0]:>9,.0f}{median_and_range(ratios, 8)}"
                f"{middle[1] / max(other[1], 0.001):>8.2f}{middle[2] / max(other[2], 0.01):>8.2f}",
                flush=True,
            )


if __name__ == "__main__":
    main()
