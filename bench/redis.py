#!/usr/bin/env python3
"""Three nodes of flotilla beside one Redis that syncs each write: the same commands by redis-benchmark, in turns.

    apt-get install redis-server redis-tools     # on Debian
    bench/redis.py target/dist/flotilla

Everything listens on loopback, and is ended at the end.
"""

from __future__ import annotations

import argparse
import csv
import os
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

HTTP, PEERS, FIRST_LISTENER_PORT, REDIS = 7501, 7511, 7521, 7531
NODES = 3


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
def running(command: list[str], log: Path) -> Iterator[int]:
    """Runs a process for the duration of the context, and yields its pid."""
    with log.open("ab") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process.pid
        finally:
            process.terminate()
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()


def start(stack: ExitStack, flotilla: Path, folder: Path) -> list[int]:
    """Starts three nodes with Redis listeners, and returns their pids."""
    members = ",".join(f"{n + 1}=127.0.0.1:{PEERS + n}/127.0.0.1:{HTTP + n}" for n in range(NODES))
    threads = max(1, (os.cpu_count() or 1) // NODES)
    pids = []
    for n in range(NODES):
        command = [
            str(flotilla), "server", "--node", str(n + 1), "--data", str(folder / f"n{n + 1}"), "--members", members,
            "--peer-listen", f"127.0.0.1:{PEERS + n}", "--http-listen", f"127.0.0.1:{HTTP + n}",
            "--set", f"worker_threads={threads}", "--set", "services.redis.enabled=true",
            "--set", f"services.redis.listen=127.0.0.1:{FIRST_LISTENER_PORT + n}",
        ]  # fmt: skip
        pids.append(stack.enter_context(running(command, folder / f"n{n + 1}.log")))
    for n in range(NODES):
        wait_for(f"http://127.0.0.1:{HTTP + n}/readyz")
    return pids


def wait_for(url: str) -> None:
    """Waits until the URL returns 200."""
    for _ in range(300):
        try:
            with urllib.request.urlopen(url, timeout=2):
                return
        except OSError:
            time.sleep(0.1)
    sys.exit(f"nothing answers at {url}")


def leader() -> int:
    """The zero-based index of the data group's leader; requests to it save a hop."""
    import json

    with urllib.request.urlopen(f"http://127.0.0.1:{HTTP}/v1/cluster", timeout=5) as answer:
        groups = json.load(answer)["groups"]
    return int(groups[0]["leader"]) - 1


def cpu_seconds(pids: list[int]) -> float:
    """The CPU time that the processes have used so far."""
    ticks = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def measure(port: int, row: Row, requests: int, pids: list[int]) -> Reading:
    """One run of redis-benchmark."""
    before = cpu_seconds(pids)
    command = [
        "redis-benchmark", "-p", str(port), "-t", row.command, "-c", str(row.connections), "-P", str(row.pipeline),
        "-n", str(requests), "-r", "100000", "-d", "256", "--csv",
    ]  # fmt: skip
    run = subprocess.run(command, capture_output=True, text=True, timeout=600, check=True)
    found = list(csv.DictReader(line for line in run.stdout.splitlines() if line.startswith('"')))
    if not found:
        sys.exit(f"redis-benchmark said nothing of {row}: {run.stdout} {run.stderr}")
    spent = cpu_seconds(pids) - before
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
    with tempfile.TemporaryDirectory(dir=arguments.dir) as name, ExitStack() as stack:
        folder = Path(name)
        nodes = start(stack, arguments.flotilla, folder)
        (folder / "redis").mkdir()
        redis = [
            "redis-server", "--port", str(REDIS), "--bind", "127.0.0.1", "--dir", str(folder / "redis"), "--save", "",
            "--appendonly", "yes", "--appendfsync", "always",
        ]  # fmt: skip
        peer = [stack.enter_context(running(redis, folder / "redis.log"))]
        time.sleep(1)
        print(f"{'':28}{'flotilla, Redis a second':>28}{'ratio':>24}{'p99':>8}{'CPU':>8}")
        for row in rows:
            requests = arguments.requests if row.connections > 1 else arguments.requests // 20 * row.pipeline
            pairs = []
            for _ in range(arguments.rounds):
                ours = measure(FIRST_LISTENER_PORT + leader(), row, requests, nodes)
                pairs.append((ours, measure(REDIS, row, requests, peer)))
            ratios = sorted(ours.per_second / theirs.per_second for ours, theirs in pairs)
            middle = [statistics.median(values) for values in zip(*(ours for ours, _ in pairs), strict=True)]
            other = [statistics.median(values) for values in zip(*(theirs for _, theirs in pairs), strict=True)]
            title = f"{row.command}, {row.connections} connections, {row.pipeline} at a time"
            print(
                f"{title:36}{middle[0]:>10,.0f}, {other[0]:>9,.0f}"
                f"{statistics.median(ratios):>8.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
                f"{middle[1] / max(other[1], 0.001):>8.2f}{middle[2] / max(other[2], 0.01):>8.2f}",
                flush=True,
            )


if __name__ == "__main__":
    main()
