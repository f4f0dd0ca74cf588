#!/usr/bin/env python3
"""Runs all main workloads against local clusters, so that an instrumented binary records a profile.

The compiler optimises code that never ran for size, and ranks the rest by its counts. So each workload runs until the
nodes have spent its share of CPU time, however fast its client is. Sizes, keys and concurrency differ from those of the
benchmarks, which would otherwise measure what was trained. Any failed request fails the training.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parents[2] / folder) for folder in ("bench", "bench/log")]

from workloads import etcd, files, kafka, redis, store, telemetry, zookeeper
from workloads.cluster import Topology, TrainingCluster, Workload

# A workload ends after this multiple of its CPU time, even if the nodes were mostly idle.
WALL_TIME_FACTOR_MAX = 3


class MixEntry(NamedTuple):
    workload: Workload
    # The nodes' CPU time at scale 1 and share 1. With 0, the workload has one round.
    cpu_s: float
    # Services, or the command `bench`.
    needs: tuple[str, ...] = ()


MIX = {
    "client": MixEntry(store.own_client, 0, ("bench",)),
    "http": MixEntry(store.plain_http, 8),
    "etcd": MixEntry(etcd.mixed_calls, 14, ("etcd",)),
    "redis": MixEntry(redis.mixed_commands, 12, ("redis",)),
    "zookeeper": MixEntry(zookeeper.mixed_requests, 6, ("zookeeper",)),
    "kafka": MixEntry(kafka.produce_and_fetch, 4, ("kafka",)),
    "s3": MixEntry(files.s3_objects, 4, ("s3",)),
    "web": MixEntry(files.web_site, 2, ("web",)),
    "balancer": MixEntry(files.balanced_requests, 2, ("balancer", "web")),
    "logs": MixEntry(telemetry.logs, 4, ("logs", "syslog")),
    "metrics": MixEntry(telemetry.metrics, 4, ("metrics", "graphite")),
    # Last, so that snapshots and recovery cover the data of all services.
    "recovery": MixEntry(store.recovery, 0),
}

TOPOLOGIES = {
    "secure": Topology(nodes=3, groups=3, is_secure=True, share=1),
    "plaintext": Topology(nodes=3, groups=1, is_secure=False, share=0.3),
    "single": Topology(nodes=1, groups=1, is_secure=False, share=0.15),
}


def capabilities(binary: Path) -> set[str]:
    """The binary's services, and `bench` if it has that command."""
    sample = subprocess.run([binary, "server", "--sample-config"], stdout=subprocess.PIPE, text=True, check=True).stdout
    has_bench = subprocess.run([binary, "bench", "--help"], capture_output=True, check=False).returncode == 0
    return {*re.findall(r"^\[services\.(\w+)\]", sample, re.MULTILINE), *["bench"] * has_bench}


def select_workloads(options: argparse.Namespace) -> dict[str, MixEntry]:
    available, selected = capabilities(options.binary), {}
    for name, entry in MIX.items():
        if name not in options.workloads:
            continue
        if not (missing := ", ".join(sorted(set(entry.needs) - available))):
            selected[name] = entry
        elif options.allow_missing:
            print(f"{name}: skipped, because the binary lacks {missing}")
        else:
            sys.exit(f"the workload {name} needs {missing}, which the binary lacks")
    return selected


def run_workload(cluster: TrainingCluster, entry: MixEntry) -> str:
    """Returns a summary."""
    budget_s, rounds = entry.cpu_s * cluster.scale, 0
    start_s, start_cpu_s = time.monotonic(), cluster.cpu_seconds()
    with cluster.connections:
        for _ in entry.workload(cluster):
            rounds += 1
            elapsed_s, cpu_s = time.monotonic() - start_s, cluster.cpu_seconds() - start_cpu_s
            if cpu_s >= budget_s or elapsed_s >= WALL_TIME_FACTOR_MAX * budget_s:
                return f"{rounds} rounds in {elapsed_s:.1f} s, {cpu_s:.1f} s of the nodes' CPU time"
    raise AssertionError("the workload ended before its time")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: Path(path).resolve())
    parser.add_argument("--profiles", type=Path, help="the folder for raw profiles; without it, any binary will do")
    parser.add_argument(
        "--scale", type=float, default=1.0, help="multiplies the length; each workload runs at least once"
    )
    parser.add_argument("--allow-missing", action="store_true", help="skip the workloads that the binary lacks")
    parser.add_argument("--workloads", nargs="+", choices=MIX, default=list(MIX))
    parser.add_argument("--clusters", nargs="+", choices=TOPOLOGIES, default=list(TOPOLOGIES))
    options = parser.parse_args()
    # Neither the user's cluster nor the user's settings may take part.
    for variable in [name for name in os.environ if name.startswith(("FLOTILLA_", "OTEL_"))]:
        del os.environ[variable]
    os.environ["FLOTILLA_CLUSTER_PROFILE"] = "none"
    profiles = options.profiles and options.profiles.resolve()
    if profiles:
        profiles.mkdir(parents=True, exist_ok=True)
        # With %m, all commands add their counts to one file.
        os.environ["LLVM_PROFILE_FILE"] = str(profiles / "commands-%m.profraw")
    selected = select_workloads(options)
    services = {need for entry in selected.values() for need in entry.needs}
    for topology in options.clusters:
        with TrainingCluster(options.binary, TOPOLOGIES[topology], services, options.scale, profiles) as cluster:
            cluster.start_all()
            for name, entry in selected.items():
                print(f"{topology}, {name}: ", end="", flush=True)
                print(run_workload(cluster, entry), flush=True)
            for node in cluster.ids:
                cluster.stop_node(node)


if __name__ == "__main__":
    main()
