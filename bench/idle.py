#!/usr/bin/env python3
"""Measures what an empty cluster costs without clients: three nodes with one group and with many, and `flotilla dev`.

Each sample has the CPU time, the context switches and the resident memory of one process. It takes about seven minutes.
"""

from __future__ import annotations

import argparse
import re
import time
from contextlib import suppress
from pathlib import Path

import harness
from comparison.cluster import MIB
from comparison.records import emit


def context_switches(process: harness.Process) -> dict[str, int]:
    """By thread, because threads come and go."""
    counts = {}
    for thread in Path(f"/proc/{process.pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            counts[thread.name] = sum(map(int, re.findall(r"ctxt_switches:\s+(\d+)", (thread / "status").read_text())))
    return counts


def sample(cluster: harness.Cluster, name: str, seconds: float) -> None:
    before = [(harness.cpu_seconds(process.pid), context_switches(process)) for process in cluster.processes]
    time.sleep(seconds)
    for process, (cpu_s, switches) in zip(cluster.processes, before, strict=True):
        switched = sum(count - switches.get(thread, 0) for thread, count in context_switches(process).items())
        readings = {
            "cpu_percent": 100 * (harness.cpu_seconds(process.pid) - cpu_s) / seconds,
            "switches_per_s": switched / seconds,
            "resident_mib": process.memory_bytes("VmRSS") / MIB,
            "program_mib": process.memory_bytes("RssFile") / MIB,
        }
        print(f"{name}:", ", ".join(f"{field} {value:.2f}" for field, value in readings.items()), flush=True)
        emit(process=name, **readings)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="an optimised flotilla")
    parser.add_argument("--groups", type=int, default=256, help="of the larger cluster")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=30, help="of each sample, and of the rest before the first")
    parser.add_argument("--port", type=int, default=17701, help="the first of 200 ports")
    options = parser.parse_args()
    cases = {"a node with one group": 1, f"a node with {options.groups} groups": options.groups, "flotilla dev": None}
    for name, groups in cases.items():
        with harness.Cluster(options.binary, {"http": options.port, "peer": options.port + 3}) as cluster:
            if groups:
                cluster.start_nodes([f"groups={groups}"])
            else:
                cluster.start_dev()
            time.sleep(options.seconds)
            for _ in range(options.rounds):
                sample(cluster, name, options.seconds)


if __name__ == "__main__":
    main()
