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
import subprocess
import sys
import time
import urllib.error
import urllib.request
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1]))

from comparison.cluster import HTTP, MIB, NODES, Cluster, new_cluster
from comparison.rounds import absolute_path, clean_up_on_sigterm

# How long the nodes are watched while idle, and after a restart.
WATCH_S = 20
WAIT_MAX_S = 1800


def request(cluster: Cluster, node: int, path: str, body: bytes | None = None) -> tuple[int, str]:
    """The status and the body; status 0 if the node does not answer. With a body it is a PUT."""
    url = f"http://127.0.0.1:{cluster.options.port + HTTP + node}{path}"
    try:
        with urllib.request.urlopen(urllib.request.Request(url, body, method="PUT" if body else "GET"), timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


def seconds_until(what: str, condition: Callable[[], bool]) -> float:
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > WAIT_MAX_S:
            sys.exit(f"waited in vain until {what}")
        time.sleep(0.1)
    return time.monotonic() - began


def last_census(cluster: Cluster) -> dict[str, Any]:
    status, body = request(cluster, 0, "/v1/services/data")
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

    file, node = cluster.folder / "records.jsonl", f"127.0.0.1:{cluster.options.port + HTTP}"
    with file.open("w") as records:
        records.writelines(map(line, blob_ids(cluster.options.chunks)))
    command = [cluster.options.binary, "kv", "import", str(file), "--space", "flotilla-chunks", "--nodes", node]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def write_chunks(cluster: Cluster) -> None:
    """The format is in storage/files/chunks/src/format.rs. Without their checkpoints, the nodes check everything, as on new disks."""
    folders = [cluster.folder / f"n{node}" / "chunks" for node in range(NODES)]
    space = next(folders[0].glob("??/*.0")).read_bytes()[32:40]
    for blob in blob_ids(cluster.options.chunks):
        header = b"flchunk\x01" + blob + struct.pack("<II", 0, 1) + space + struct.pack("<I", zlib.crc32(b"x")) + bytes(4 * 63)
        first, *others = (f"{folder}/{blob[15]:02x}/{blob.hex()}.0" for folder in folders)
        Path(first).write_bytes(header + struct.pack("<I", zlib.crc32(header)) + b"x")
        for other in others:
            os.link(first, other)
    for folder in folders:
        (folder / "state" / "checkpoint").unlink()


def stop(cluster: Cluster, node: int, how: signal.Signals) -> None:
    cluster.processes[node].send_signal(how)
    cluster.processes[node].wait()


def start_again(cluster: Cluster, node: int) -> None:
    cluster.start(*cluster.commands[node])
    cluster.commands.pop()
    cluster.pids[node], cluster.processes[node] = cluster.pids.pop(), cluster.processes.pop()


def watch(cluster: Cluster) -> tuple[float, bool]:
    """The processor time of all nodes in the next seconds, and whether a census ends in them."""
    cpu_s, census = cluster.cpu_seconds(), last_census(cluster)
    time.sleep(WATCH_S)
    return cluster.cpu_seconds() - cpu_s, last_census(cluster) != census


def describe_watch(cluster: Cluster) -> str:
    cpu_s, has_counted = watch(cluster)
    return f"{cpu_s:.1f} s of CPU in {WATCH_S} s, {'a' if has_counted else 'no'} census"


def measure(cluster: Cluster) -> None:
    count = cluster.options.chunks + 1
    cluster.start_flotilla({})
    status, body = request(cluster, 0, "/v1/files/bench/first", bytes(10_000))
    if status // 100 != 2:
        sys.exit(f"no file was stored: {body}")
    wait_for_rest(cluster)
    import_records(cluster)
    for node in range(NODES):
        stop(cluster, node, signal.SIGTERM)
    write_chunks(cluster)
    cluster.restart()
    seconds_until("the keys are loaded", lambda: "chunks are" in request(cluster, 0, "/readyz")[1])
    loaded, cpu_s = max(cluster.memory_bytes("VmHWM")), cluster.cpu_seconds()
    ready_s = seconds_until("all are ready", lambda: all(request(cluster, node, "/readyz")[0] == 200 for node in range(NODES)))
    print(f"first check of all slots, on all nodes at once: {ready_s:.1f} s", flush=True)
    seconds_until("all chunks are counted", lambda: last_census(cluster)["by_copies"] == [0, 0, 0, count])
    peak = max(cluster.memory_bytes("VmHWM"))
    print(f"census: {last_census(cluster)['took_ms'] / 1000:.1f} s; peak memory {loaded // MIB} MiB before, {peak // MIB} MiB after")
    print(f"both together: {cluster.cpu_seconds() - cpu_s:.0f} s of CPU on all nodes", flush=True)
    wait_for_rest(cluster)
    print(f"idle: {describe_watch(cluster)}", flush=True)
    for how in (signal.SIGTERM, signal.SIGKILL):
        stop(cluster, 2, how)
        start_again(cluster, 2)
        ready_s = seconds_until("it is ready", lambda: request(cluster, 2, "/readyz")[0] == 200)
        print(f"restart after {how.name}: ready in {ready_s:.1f} s; then {describe_watch(cluster)}", flush=True)
    stop(cluster, 2, signal.SIGTERM)
    shutil.rmtree(cluster.folder / "n2" / "chunks")
    start_again(cluster, 2)
    seconds_until("it counts", lambda: "chunks are" in request(cluster, 2, "/readyz")[1])
    counted_s = seconds_until("it has counted", lambda: "being copied" in request(cluster, 2, "/readyz")[1])
    print(f"empty disk: counted in {counted_s:.1f} s: {json.loads(request(cluster, 2, '/readyz')[1])['detail']}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=absolute_path)
    parser.add_argument("--chunks", type=int, default=100_000)
    parser.add_argument("--port", type=int, default=24_100, help="the first of nine ports")
    parser.add_argument("--data", help="where the data directories go")
    parser.add_argument("--set", action="append", default=[], metavar="FIELD=VALUE", help="a setting of all nodes")
    options = parser.parse_args()
    # The nodes' own logs and metrics would add chunks.
    options.set += ["services.logs.enabled=false", "services.metrics.enabled=false"]
    clean_up_on_sigterm()
    with new_cluster(options) as cluster:
        measure(cluster)


if __name__ == "__main__":
    main()
