#!/usr/bin/env python3
"""Compares the rate of `flotilla restore` into a new cluster with that of an idle `flotilla backup`.

Each round restores the previous backup into three new nodes, waits until they are idle, and backs them up. Binaries alternate.
Times run from a command's start to its exit. Values are random hex digits. It takes about a minute for each binary, and exits
with 1 if the last binary's median ratio is below 0.6.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import time
from pathlib import Path
from statistics import median

import harness
from backup import MIB, import_keys, wait_until_idle
from comparison.records import emit, exit_code

RATIO_MIN = 0.6


def time_command(cluster: harness.Cluster, verb: str, folder: Path, keys: int) -> float:
    """Returns the seconds of a backup or a restore, and prints them with its CPU time."""
    wait_until_idle(cluster)
    nodes, own, began = cluster.cpu_seconds(), harness.cpu_seconds(os.getpid(), True), time.monotonic()
    cluster.command(verb, str(folder))
    seconds = time.monotonic() - began
    nodes, own = cluster.cpu_seconds() - nodes, harness.cpu_seconds(os.getpid(), True) - own
    emit(verb=verb, command_cpu_us=own / keys * 1e6, nodes_cpu_us=nodes / keys * 1e6)
    print(f"  {verb}: {seconds:.1f} s; CPU a key: command {own / keys * 1e6:.1f} µs, nodes {nodes / keys * 1e6:.1f} µs")
    return seconds


def run_round(cluster: harness.Cluster, folder: Path, keys: int) -> tuple[float, float]:
    """The MiB per second of the backup and of the restore."""
    restore_s = time_command(cluster, "restore", folder, keys)
    shutil.rmtree(folder)
    backup_s = time_command(cluster, "backup", folder, keys)
    manifest = json.loads((folder / "manifest.json").read_text())
    if manifest["keys"] < keys:
        raise AssertionError(f"only {manifest['keys']} of {keys} keys were restored")
    return manifest["bytes"] / MIB / backup_s, manifest["bytes"] / MIB / restore_s


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", help="optimised builds of flotilla with the same services")
    parser.add_argument("--mib", type=int, default=256, help="the size of all values")
    parser.add_argument("--value-bytes", type=int, default=1024)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--port", type=int, default=17410, help="the first of six ports")
    options = parser.parse_args()
    keys, ports = options.mib * MIB // options.value_bytes, {"http": options.port, "peer": options.port + 3}
    rates: dict[str, list[tuple[float, float]]] = {binary: [] for binary in options.binaries}
    with harness.Sandbox() as store:
        folder = store.folder / "backup"
        with harness.Cluster(options.binaries[0], ports) as cluster:
            cluster.start_nodes()
            import_keys(cluster, range(keys), options.value_bytes)
            cluster.command("backup", str(folder))
        for binary in options.binaries * options.rounds:
            print(binary, flush=True)
            with harness.Cluster(binary, ports) as cluster:
                cluster.start_nodes()
                rates[binary].append(run_round(cluster, folder, keys))
    for binary, rounds in rates.items():
        for backup, restore in rounds:
            emit(verb="backup", mib_per_s=backup)
            emit(verb="restore", mib_per_s=restore)
        ratios = [restore / backup for backup, restore in rounds]
        backup, restore = map(median, zip(*rounds, strict=True))
        spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"{binary}: backup {backup:.1f} MiB/s, restore {restore:.1f} MiB/s, ratio {spread}")
    return exit_code(median(ratios) >= RATIO_MIN)


if __name__ == "__main__":
    sys.exit(main())
