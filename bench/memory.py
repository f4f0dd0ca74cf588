#!/usr/bin/env python3
"""Measures a cluster whose data exceeds its memory, and one with many keys. All nodes and the client share this machine.

values  Three nodes with a memory limit receive ten times that limit in values. Beside a cluster that holds everything in
        memory, in alternating rounds: gets of a hot set, and the p99 of puts that each evict a value. Beside fio on the same
        files: gets of all keys, after the files were dropped from the page cache. Then a rolling restart and a disk
        replacement, after which a sample of the values is compared on every node. Exits with 1 if a node exceeded its limit.
keys    Puts beside a cluster of 10,000 keys, in alternating rounds, and the time from the start of a killed node until it is
        ready, with its files dropped from the page cache.

Each part takes ten to fifteen minutes. `values` needs fio, and four times --gib of disk space.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from statistics import median

import harness
from comparison.records import emit, exit_code

MIB = 1 << 20
VALUE_BYTES = 4096
HOT_KEYS = 10_000
IN_FLIGHT = 256
SAMPLED_KEYS = 1_000
# The put rate at which latency is measured.
PUTS_PER_SECOND = 2_000
# Only ends a hung run.
REBUILD_TIMEOUT_S = 3_600


def fill(cluster: harness.Cluster, keys: int, value_bytes: int) -> None:
    print(cluster.command("bench", "load", "--fill", f"--keys={keys}", f"--value-bytes={value_bytes}").strip())


def load(cluster: harness.Cluster, column: str, workload: str, keys: int, *flags: str) -> float:
    """One column of a run of `flotilla bench load`."""
    words = [f"--workloads={workload}", f"--keys={keys}", f"--in-flight={IN_FLIGHT}", "--output=json", *flags]
    return float(json.loads(cluster.command("bench", "load", *words).splitlines()[-1])[column])


def compare(what: str, ours: Callable[[], float], baseline: Callable[[], float], rounds: int, **fields: object) -> None:
    pairs = [(ours(), baseline()) for _ in range(rounds)]
    for first, second in pairs:
        emit(comparison=what, ours=first, baseline=second, **fields)
    ratios = sorted(first / second for first, second in pairs)
    first, second = (median(column) for column in zip(*pairs, strict=True))
    print(f"{what}: {first:,.1f} against {second:,.1f}, {median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


def total(cluster: harness.Cluster, name: str) -> float:
    return sum(cluster.metric(node, name) for node in cluster.ids)


def drop_page_cache(cluster: harness.Cluster, nodes: list[int]) -> None:
    os.sync()
    for path in (path for node in nodes for path in cluster.data_folder(node).rglob("*") if path.is_file()):
        try:
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        except FileNotFoundError:
            continue  # The node has removed it.


def fio_reads_per_second(cluster: harness.Cluster, seconds: int) -> float:
    """Random reads of a value's size from the first node's value files, past the page cache."""
    job = [
        "--name=values",
        "--readonly",
        "--rw=randread",
        "--direct=1",
        "--ioengine=libaio",
        "--file_service_type=random",
    ]
    job += [f"--opendir={cluster.data_folder(1) / 'values'}", f"--bs={VALUE_BYTES}", f"--iodepth={IN_FLIGHT}"]
    job += [f"--runtime={seconds}", "--time_based", "--output-format=json"]
    report = subprocess.run([harness.installed("fio"), *job], capture_output=True, text=True, check=True).stdout
    return float(json.loads(report[report.index("{") :])["jobs"][0]["read"]["iops"])


def start_until_ready(cluster: harness.Cluster, node: int) -> float:
    """Starts a stopped node; returns the seconds until it is ready."""
    drop_page_cache(cluster, [node])
    began = time.monotonic()
    cluster.nodes[node].restart()
    harness.wait_for(f"node {node} is ready", lambda: harness.is_ok(cluster.url("/readyz", node)), REBUILD_TIMEOUT_S)
    return time.monotonic() - began


def read_sample(cluster: harness.Cluster, node: int, keys: int) -> list[bytes]:
    """The same keys each time, from the node's own replica."""
    numbers = random.Random(1).sample(range(keys), min(keys, SAMPLED_KEYS))
    paths = (f"/v1/kv/bench/{number:016}?consistency=follower" for number in numbers)
    return [harness.fetch("GET", cluster.url(path, node)) for path in paths]


def measure_speed(cluster: harness.Cluster, in_memory: harness.Cluster, keys: int, rounds: int, seconds: int) -> None:
    def hot_gets(of: harness.Cluster) -> float:
        return load(of, "ops_per_s", "get", HOT_KEYS, f"--seconds={seconds}")

    def cold_gets() -> float:
        drop_page_cache(cluster, list(cluster.ids))
        return load(cluster, "ops_per_s", "get", keys, f"--seconds={max(1, seconds - 1)}")

    def put_p99_ms(of: harness.Cluster, keys: int) -> float:
        flags = [f"--value-bytes={VALUE_BYTES}", f"--rate={PUTS_PER_SECOND}", f"--seconds={2 * seconds}"]
        return load(of, "p99_ms", "put", keys, *flags)

    hot_gets(cluster)  # Brings the hot set into memory.
    compare("hot gets/s, and in memory", lambda: hot_gets(cluster), lambda: hot_gets(in_memory), rounds)
    hits, misses = total(cluster, "flotilla_value_hits_total"), total(cluster, "flotilla_value_misses_total")
    compare("cold gets/s, and fio", cold_gets, lambda: fio_reads_per_second(cluster, seconds), rounds)
    hits = total(cluster, "flotilla_value_hits_total") - hits
    misses = total(cluster, "flotilla_value_misses_total") - misses
    emit(from_files_percent=100 * misses / (hits + misses))
    print(f"  {misses / (hits + misses):.0%} of these gets read from files")
    evicted = total(cluster, "flotilla_value_evicted_bytes_total")
    compare(
        "p99 ms of puts, and in memory",
        lambda: put_p99_ms(cluster, keys),
        lambda: put_p99_ms(in_memory, HOT_KEYS),
        rounds,
    )
    evicted = total(cluster, "flotilla_value_evicted_bytes_total") - evicted
    print(f"  the nodes evicted {evicted / MIB:,.0f} MiB meanwhile")
    if total(in_memory, "flotilla_value_misses_total") > 0:
        raise AssertionError("the baseline has read from disk: raise --limit-mib")


def measure_values(cluster: harness.Cluster, in_memory: harness.Cluster, options: argparse.Namespace) -> bool:
    """Returns whether all nodes stayed within their limit."""
    keys, limit = int(options.gib * 1024 * MIB) // VALUE_BYTES, options.limit_mib * MIB
    # Both have the limit, because it also makes the allocator return memory sooner.
    for each in (cluster, in_memory):
        each.start_nodes([f"memory_bytes_max={limit}"])
    fill(cluster, keys, VALUE_BYTES)
    fill(in_memory, HOT_KEYS, VALUE_BYTES)
    measure_speed(cluster, in_memory, keys, options.rounds, options.seconds)
    expected, peaks = read_sample(cluster, 1, keys), cluster.memory_bytes("VmHWM")
    for node in cluster.ids:
        cluster.nodes[node].stop(signal.SIGTERM)
        emit(ready_s=(seconds := start_until_ready(cluster, node)))
        print(f"node {node} is ready {seconds:.1f} s after its start")
    peaks += cluster.memory_bytes("VmHWM")
    cluster.nodes[3].stop()
    shutil.rmtree(cluster.data_folder(3))
    emit(rebuilt_s=(seconds := start_until_ready(cluster, 3)))
    print(f"node 3 is ready {seconds:.1f} s after its start with an empty disk")
    cluster.command("ready", f"--timeout={REBUILD_TIMEOUT_S}s")
    for node in cluster.ids:
        if read_sample(cluster, node, keys) != expected:
            raise AssertionError(f"node {node} has other values")
    peaks += cluster.memory_bytes("VmHWM")
    print(f"peak MiB under load, after the restarts and after the replacement: {[peak // MIB for peak in peaks]}")
    emit(peak_mib=max(peaks) // MIB, limit_mib=options.limit_mib)
    return bool(max(peaks) <= limit)


def measure_keys(cluster: harness.Cluster, small: harness.Cluster, options: argparse.Namespace) -> None:
    cluster.start_nodes()
    small.start_nodes()
    fill(small, HOT_KEYS, 256)
    for keys in map(int, options.keys.split(",")):
        fill(cluster, keys, 256)
        compare(
            f"puts/s with {keys:,} keys, and with {HOT_KEYS:,}",
            partial(load, cluster, "ops_per_s", "put", keys, f"--seconds={options.seconds}"),
            partial(load, small, "ops_per_s", "put", HOT_KEYS, f"--seconds={options.seconds}"),
            options.rounds,
            keys=keys,
        )
        for node in cluster.ids:
            cluster.nodes[node].stop()
            seconds = start_until_ready(cluster, node)
            mib = cluster.nodes[node].memory_bytes("RssAnon") // MIB
            emit(keys=keys, ready_s=seconds, anonymous_mib=mib)
            values = cluster.metric(node, "flotilla_value_memory_bytes") / MIB
            print(f"node {node} is ready {seconds:.1f} s after its start, in {mib} MiB, {values:.0f} of them values")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="an optimised flotilla")
    parser.add_argument("part", choices=["values", "keys"])
    parser.add_argument("--gib", type=float, default=5, help="values: their size")
    parser.add_argument("--limit-mib", type=int, default=512, help="values: each node's memory limit")
    parser.add_argument("--keys", default="1000000,10000000", help="keys: their numbers, ascending")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5, help="of a rate; a p99 takes twice as long")
    parser.add_argument("--port", type=int, default=17500, help="the first of twelve ports")
    options = parser.parse_args()

    def new_cluster(port: int) -> harness.Cluster:
        return harness.Cluster(options.binary, {"http": port, "peer": port + 3})

    with new_cluster(options.port) as cluster, new_cluster(options.port + 6) as baseline:
        if options.part == "values":
            return exit_code(measure_values(cluster, baseline, options))
        measure_keys(cluster, baseline, options)
    return 0


if __name__ == "__main__":
    sys.exit(main())
