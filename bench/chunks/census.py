#!/usr/bin/env python3
"""Measures what checking many chunks costs three nodes: the first check, a census, restarts, and the count on a new disk.

    bench/chunks/census.py target/release/flotilla --chunks 100000

Uploading that many files would take hours, so the script imports their records and writes their chunks, of one byte each, itself. The three
copies are hard links. It needs 4 KiB of disk and an inode for each chunk. Listings come from the page cache.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import random
import shutil
import signal
import struct
import sys
import time
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1]))

import harness
from comparison.cluster import MIB, Cluster
from comparison.records import emit
from comparison.rounds import absolute_path, timed

WAIT_MAX_S = 1800


def request(cluster: Cluster, node: int, path: str) -> tuple[int, str]:
    """The status and the body; status 0 if the node does not answer."""
    try:
        status, body = harness.request("GET", cluster.url(path, node), timeout_s=30)
    except OSError as error:
        return 0, str(error)
    return status, body.decode()


def seconds_until(what: str, condition: Callable[[], bool]) -> float:
    return timed(lambda: harness.wait_for(what, condition, WAIT_MAX_S, interval_s=0.1))


def last_census(cluster: Cluster) -> dict[str, Any]:
    status, body = request(cluster, 1, "/v1/services/data")
    return dict(json.loads(body)["chunks"]) if status == 200 else {"by_copies": [0] * 4, "ended_ms": None}


def wait_for_rest(cluster: Cluster) -> None:
    """Returns once no census has ended for a while."""
    while watch(cluster)[1]:
        pass


def blob_ids(count: int) -> Iterator[bytes]:
    seeded = random.Random(1)
    return (struct.pack(">I", number % 64) + seeded.randbytes(12) for number in range(count))


def import_records(cluster: Cluster) -> None:
    def line(blob: bytes) -> str:
        key = f"blob/{{{blob[3]}}}/{blob.hex()}".encode()
        return json.dumps({"key": base64.b64encode(key).decode(), "value": base64.b64encode(b"\x01\x01").decode(), "b64": True}) + "\n"

    file = cluster.folder / "records.jsonl"
    with file.open("w") as records:
        records.writelines(map(line, blob_ids(cluster.options.chunks)))
    cluster.command("kv", "import", str(file), "--space", "flotilla-chunks")


def write_chunks(cluster: Cluster) -> None:
    """The format is in libs/service-kit/chunks/src/format.rs. Without their checkpoints, the nodes check everything, as on new disks."""
    folders = [cluster.data_folder(node) / "chunks" for node in cluster.ids]
    space = next(folders[0].glob("??/*.0")).read_bytes()[32:40]
    for blob in blob_ids(cluster.options.chunks):
        header = b"flchunk\x01" + blob + struct.pack("<II", 0, 1) + space + struct.pack("<I", zlib.crc32(b"x")) + bytes(4 * 63)
        first, *others = (f"{folder}/{blob[15]:02x}/{blob.hex()}.0" for folder in folders)
        Path(first).write_bytes(header + struct.pack("<I", zlib.crc32(header)) + b"x")
        for other in others:
            os.link(first, other)
    for folder in folders:
        (folder / "state" / "checkpoint").unlink()


def watch(cluster: Cluster) -> tuple[float, bool]:
    """The processor time of all nodes in the next seconds, and whether a census ends in them."""
    cpu_s, census = cluster.cpu_seconds(), last_census(cluster)
    time.sleep(cluster.options.seconds)
    return cluster.cpu_seconds() - cpu_s, last_census(cluster) != census


def describe_watch(cluster: Cluster) -> str:
    cpu_s, has_counted = watch(cluster)
    return f"{cpu_s:.1f} s of CPU in {cluster.options.seconds} s, {'a' if has_counted else 'no'} census"


def measure(cluster: Cluster) -> None:
    count = cluster.options.chunks + 1
    cluster.start_flotilla({})
    harness.fetch("PUT", cluster.url("/v1/files/bench/first"), bytes(10_000))
    wait_for_rest(cluster)
    import_records(cluster)
    for process in cluster.processes:
        process.stop(signal.SIGTERM)
    write_chunks(cluster)
    cluster.restart()
    seconds_until("the keys are loaded", lambda: "chunks are" in request(cluster, 1, "/readyz")[1])
    loaded, cpu_s = max(cluster.memory_bytes("VmHWM")), cluster.cpu_seconds()
    ready_s = seconds_until("all are ready", cluster.is_ready)
    print(f"first check of all slots, on all nodes at once: {ready_s:.1f} s", flush=True)
    seconds_until("all chunks are counted", lambda: last_census(cluster)["by_copies"] == [0, 0, 0, count])
    peak = max(cluster.memory_bytes("VmHWM"))
    print(f"census: {last_census(cluster)['took_ms'] / 1000:.1f} s; peak memory {loaded // MIB} MiB before, {peak // MIB} MiB after")
    emit(first_check_s=ready_s, census_s=last_census(cluster)["took_ms"] / 1000, cpu_s=cluster.cpu_seconds() - cpu_s)
    emit(peak_before_mib=loaded // MIB, peak_after_mib=peak // MIB)
    print(f"both together: {cluster.cpu_seconds() - cpu_s:.0f} s of CPU on all nodes", flush=True)
    wait_for_rest(cluster)
    print(f"idle: {describe_watch(cluster)}", flush=True)
    for how in (signal.SIGTERM, signal.SIGKILL):
        cluster.nodes[3].stop(how)
        cluster.nodes[3].restart()
        ready_s = seconds_until("it is ready", lambda: request(cluster, 3, "/readyz")[0] == 200)
        emit(signal=how.name, ready_s=ready_s)
        print(f"restart after {how.name}: ready in {ready_s:.1f} s; then {describe_watch(cluster)}", flush=True)
    cluster.nodes[3].stop(signal.SIGTERM)
    shutil.rmtree(cluster.data_folder(3) / "chunks")
    cluster.nodes[3].restart()
    seconds_until("it counts", lambda: "chunks are" in request(cluster, 3, "/readyz")[1])
    counted_s = seconds_until("it has counted", lambda: "being copied" in request(cluster, 3, "/readyz")[1])
    emit(counted_s=counted_s)
    print(f"empty disk: counted in {counted_s:.1f} s: {json.loads(request(cluster, 3, '/readyz')[1])['detail']}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=absolute_path)
    parser.add_argument("--chunks", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=20, help="for which the nodes are watched while idle, and after a restart")
    parser.add_argument("--port", type=int, default=24_100, help="the first of nine ports")
    parser.add_argument("--data", help="where the data directories go")
    parser.add_argument("--set", action="append", default=[], metavar="FIELD=VALUE", help="a setting of all nodes")
    options = parser.parse_args()
    # The nodes' own logs and metrics would add chunks.
    options.set += ["services.logs.enabled=false", "services.metrics.enabled=false"]
    with Cluster(options) as cluster:
        measure(cluster)


if __name__ == "__main__":
    main()
