#!/usr/bin/env python3
"""Measures `flotilla backup` with default options: its speed on an idle cluster, and the p99 of puts while it runs.

Three nodes and the command share this machine and its disk. Values are random hex digits, which take longest to compress.
Rounds with and without a backup alternate, and backups follow each other throughout a round. It takes under two minutes, and
exits with 1 below 50 MiB/s, or if the median p99 rises by more than half.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from statistics import median

import harness
from comparison.records import emit, exit_code

MIB = 1 << 20


def import_keys(cluster: harness.Cluster, numbers: Iterable[int], value_bytes: int) -> None:
    path = cluster.folder / "keys.tsv"
    with path.open("w") as file:
        for number in numbers:
            file.write(f"data/{number}\t{os.urandom(value_bytes // 2).hex()}\n")
    cluster.command("kv", "import", str(path))
    path.unlink()


def wait_until_idle(cluster: harness.Cluster) -> None:
    """Snapshots go on for a while after the last write."""

    def is_idle() -> bool:
        before = cluster.cpu_seconds()
        time.sleep(1)
        return cluster.cpu_seconds() - before < 0.15

    cluster.wait_until("the nodes are idle", is_idle)
    os.sync()


def fill(cluster: harness.Cluster, options: argparse.Namespace) -> None:
    import_keys(cluster, range(options.mib * MIB // options.value_bytes), options.value_bytes)
    cluster.command("bench", "load", "--keys=1000", "--fill")
    os.sync()


def back_up(cluster: harness.Cluster) -> float:
    """MiB per second, from the command's start to its exit."""
    folder, began = cluster.folder / "backup", time.monotonic()
    size = json.loads(cluster.command("backup", str(folder), "--output=json"))["bytes"]
    seconds = time.monotonic() - began
    shutil.rmtree(folder)
    return float(size / MIB / seconds)


def put_p99_ms(cluster: harness.Cluster, rate: int, seconds: int) -> float:
    flags = ["--workloads=put", "--keys=1000", f"--rate={rate}", f"--seconds={seconds}", "--output=json"]
    return float(json.loads(cluster.command("bench", "load", *flags).splitlines()[-1])["p99_ms"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="an optimised flotilla")
    parser.add_argument("--mib", type=int, default=64, help="the size of all values")
    parser.add_argument("--value-bytes", type=int, default=1024)
    parser.add_argument("--rate", type=int, default=1000, help="puts per second")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=6, help="of the puts alone; beside backups, 8/3 of that")
    parser.add_argument("--port", type=int, default=17400, help="the first of six ports")
    options = parser.parse_args()
    with harness.Cluster(options.binary, {"http": options.port, "peer": options.port + 3}) as cluster:
        cluster.start_nodes()
        fill(cluster, options)
        idle, alone, beside = [], [], []
        for _ in range(options.rounds):
            alone.append(put_p99_ms(cluster, options.rate, options.seconds))
            idle.append(back_up(cluster))
            with ThreadPoolExecutor() as pool:
                load = pool.submit(put_p99_ms, cluster, options.rate, options.seconds * 8 // 3)
                loaded = back_up(cluster)
                while not load.done():
                    back_up(cluster)
            beside.append(load.result())
            emit(mib=options.mib, idle=idle[-1], loaded=loaded, p99_alone_ms=alone[-1], p99_beside_ms=beside[-1])
            print(f"idle {idle[-1]:.0f} MiB/s, under load {loaded:.1f}; p99 {alone[-1]:.2f} ms, then {beside[-1]:.2f}")
    ratio = median(beside) / median(alone)
    print(f"median: {median(idle):.0f} MiB/s, and {ratio:.2f} times the p99")
    return exit_code(median(idle) >= 50 and ratio <= 1.5)


if __name__ == "__main__":
    sys.exit(main())
