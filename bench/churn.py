#!/usr/bin/env python3
"""Looks for leaks: three nodes with a memory limit serve clients that come and go, while the live data keeps its size.

Each round opens new connections, and uses new keys, leases, sessions, channels and watches through HTTP, Redis, etcd, Consul
and ZooKeeper. Half of the rounds leave them to expire. Large values, files and a topic are overwritten.

Prints each node's median memory for each sixth of the run. The first two sixths fill caches. Exits with 1 if a median of the last
sixth exceeds that of the third by over 5% or 4 MiB, whichever is more, if a node passed its limit, or if 1% of a client's rounds failed.
At the end it prints the medians of the series that would explain growth, each for the node where it is largest.

The defaults let these reach their bounds within the first two sixths. In a shorter or slower run they look like leaks:
  the large values                               500 rounds
  the recent changes for etcd's watches          a 64th of the limit, about 1,000 rounds
  each shard's history for watches               4,096 events, about 1,000 rounds
  the log's open segment, and the log's index    a cycle of about 300 rounds
  records of replaced files, unsealed metrics    ten minutes
Overwritten values of mixed sizes leave the allocator's pages partly used, which raises resident memory for thousands of rounds. So
their client runs its first rounds without pauses, for at most the first sixth.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import socket
import struct
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http.client import HTTPException
from statistics import median
from typing import Any

import harness
from comparison.records import emit, exit_code

MIB = 1 << 20
PERIODS = 6
WARM_UP_PERIODS = 2
UNPACED_BULK_ROUNDS = 6000
GROWTH_SHARE_MAX = 0.05
NOISE_MIB = 4
FAILED_SHARE_MAX = 0.01
SAMPLE_INTERVAL_S = 5
TTL_S = 10
# A response that is cut short is no OSError.
REQUEST_ERRORS = (OSError, HTTPException)
LISTENERS = ("http", "peer", "redis", "etcd", "consul", "zookeeper")
ETCD_VALUE = base64.b64encode(bytes(4 << 10)).decode()
# The histories of 256 shards would fill for hours, and a leak per snapshot shows only after many.
SETTINGS = ("shards=8", f"raft.snapshot_log_bytes_min={16 * MIB}")
ALLOCATED = "flotilla_memory_allocated_bytes"
RESIDENT = "RssAnon"
EXPLAINING_PREFIXES = (
    "flotilla_memory_unevictable_bytes",
    "flotilla_value_memory_bytes",
    "flotilla_value_cold_bytes",
    "flotilla_request_memory_bytes",
    "flotilla_log_live_bytes",
    "flotilla_log_tail_bytes",
    "flotilla_group_sessions",
    "flotilla_group_receipt_bytes",
    "flotilla_space_keys",
    "flotilla_space_bytes",
    "flotilla_chunks_stored",
    "flotilla_watchers",
    "process_open_fds",
)

# The path and hash of each write that failed, and so may still take effect after a later one.
UNCERTAIN_WRITES: set[tuple[str, int]] = set()

# One node's values by series.
Sample = dict[str, float]


@dataclass
class ChurnRound:
    """One visit of a client to one node."""

    cluster: harness.Cluster
    number: int

    @property
    def cleans_up(self) -> bool:
        return self.number % 2 == 0

    def port(self, listener: str) -> int:
        return self.cluster.port_of(listener, 1 + self.number % len(self.cluster.ids))

    def fetch(self, listener: str, call: str, body: bytes | None = None) -> bytes:
        method, path = call.split()
        return harness.fetch(method, f"http://127.0.0.1:{self.port(listener)}{path}", body)

    def json(self, listener: str, call: str, **fields: object) -> Any:
        return json.loads(self.fetch(listener, call, json.dumps(fields).encode() if fields else None))

    def connect(self, listener: str) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port(listener)), harness.TIMEOUT_S)


def exchange(link: socket.socket, request: bytes, expected: bytes) -> bytes:
    """Reads until `expected` has arrived."""
    link.sendall(request)
    received = b""
    while expected not in received:
        if not (more := link.recv(1 << 16)):
            raise ConnectionError(f"closed after {received[-200:]!r}")
        received += more
    return received


def churn_keys(visit: ChurnRound) -> None:
    key = f"leased/{visit.number}"
    token = visit.json("http", f"GET /v1/watch?prefix={key}&wait=0")["token"]
    lease = visit.json("http", f"POST /v1/leases?ttl={TTL_S * 1000}&near={key}")["lease"]
    visit.fetch("http", f"PUT /v1/kv/{key}?lease={lease}", b"held")
    visit.fetch("http", f"GET /v1/watch?prefix={key}&values&wait=1000&from={token}")
    visit.fetch("http", "GET /v1/kv?prefix=leased/")
    if visit.cleans_up:
        visit.fetch("http", f"POST /v1/leases/{lease}/revoke")


def churn_bulk_data(visit: ChurnRound) -> None:
    content = os.urandom(1 + visit.number * 7919 % 100_000)
    for path in (f"/v1/kv/large/{visit.number % 500}", f"/v1/files/churn/{visit.number % 50}"):
        try:
            visit.fetch("http", f"PUT {path}", content)
        except REQUEST_ERRORS:
            UNCERTAIN_WRITES.add((path, hash(content)))
            raise
        stored = visit.fetch("http", f"GET {path}")
        assert stored == content or (path, hash(stored)) in UNCERTAIN_WRITES, path
    visit.fetch("http", f"POST /v1/topics/churn/records?key={visit.number}", b"record")


def churn_redis(visit: ChurnRound) -> None:
    name = f"churn:{visit.number}"
    commands = [f"SET {name}:{index} value EX {TTL_S}" for index in range(10)]
    commands += [f"HSET {name} field value", f"DEL {name}" if visit.cleans_up else f"EXPIRE {name} {TTL_S}"]
    commands += [f"PUBLISH {name} hello", "ECHO done", ""]
    with visit.connect("redis") as subscriber, visit.connect("redis") as link:
        exchange(subscriber, f"SUBSCRIBE {name}\r\n".encode(), b":1\r\n")
        if b"-" in (replies := exchange(link, "\r\n".join(commands).encode(), b"done")):
            raise OSError(f"Redis answered {replies!r}")
        exchange(subscriber, b"", b"hello")
        link.sendall(f"BLPOP {name}:never 0\r\n".encode())


def churn_etcd(visit: ChurnRound) -> None:
    key = base64.b64encode(f"/churn/{visit.number}".encode()).decode()
    watch = json.dumps({"create_request": {"key": key}})
    request = f"POST /v3/watch HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(watch)}\r\n\r\n{watch}"
    with visit.connect("etcd") as watcher:
        exchange(watcher, request.encode(), b"created")
        lease = visit.json("etcd", "POST /v3/lease/grant", TTL=TTL_S)["ID"]
        visit.json("etcd", "POST /v3/kv/put", key=key, value=ETCD_VALUE, lease=lease)
        exchange(watcher, b"", key.encode())
    visit.json("etcd", "POST /v3/kv/range", key="AA==", range_end="AA==")
    if visit.cleans_up:
        visit.json("etcd", "POST /v3/lease/revoke", ID=lease)


def churn_consul(visit: ChurnRound) -> None:
    session = visit.json("consul", "PUT /v1/session/create", TTL=f"{TTL_S}s", Behavior="delete")["ID"]
    visit.fetch("consul", f"PUT /v1/kv/locks/{visit.number}?acquire={session}", b"held")
    if visit.cleans_up:
        visit.fetch("consul", f"PUT /v1/session/destroy/{session}")


def with_length(content: bytes) -> bytes:
    return struct.pack(">i", len(content)) + content


def churn_zookeeper(visit: ChurnRound) -> None:
    create, get_children, close_session, all_rights, ephemeral = 1, 8, -11, 31, 1
    name = f"member-{visit.number}".encode()
    acl = struct.pack(">ii", 1, all_rights) + with_length(b"world") + with_length(b"anyone")
    znode = with_length(b"/" + name) + with_length(b"") + acl + struct.pack(">i", ephemeral)
    connect = struct.pack(">iqiq", 0, 0, TTL_S * 1000, 0) + with_length(bytes(16)) + b"\0"
    with visit.connect("zookeeper") as link:
        exchange(link, with_length(connect), struct.pack(">i", TTL_S * 1000))
        exchange(link, with_length(struct.pack(">ii", 1, create) + znode), name)
        exchange(link, with_length(struct.pack(">ii", 2, get_children) + with_length(b"/") + b"\1"), name)
        if visit.cleans_up:
            exchange(link, with_length(b"last" + struct.pack(">i", close_session)), b"last")


CLIENTS = (churn_keys, churn_bulk_data, churn_redis, churn_etcd, churn_consul, churn_zookeeper)


def run_client(client: Callable[[ChurnRound], None], cluster: harness.Cluster, rate: float, end: float) -> bool:
    """Returns whether few enough rounds failed."""
    rounds = failures = 0
    unpaced_end = time.monotonic() + (end - time.monotonic()) / PERIODS
    while (began := time.monotonic()) < end:
        try:
            client(ChurnRound(cluster, rounds))
        except REQUEST_ERRORS as error:
            failures += 1
            print(f"{client.__name__}: {error}", file=sys.stderr)
        rounds += 1
        if client is churn_bulk_data and rounds < UNPACED_BULK_ROUNDS and began < unpaced_end:
            continue
        time.sleep(max(0, began + 1 / rate - time.monotonic()))
    print(f"{client.__name__}: {rounds:,} rounds, {failures} failed")
    return failures < rounds * FAILED_SHARE_MAX


def sample_node(cluster: harness.Cluster, node: int) -> Sample:
    lines = harness.fetch("GET", cluster.url("/metrics", node)).decode().splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if line.startswith((ALLOCATED, *EXPLAINING_PREFIXES)))
    sample = {series: float(value) for series, value in pairs}
    return {**sample, RESIDENT: cluster.nodes[node].memory_bytes(RESIDENT), "lines of /metrics": len(lines)}


def median_sample(samples: Sequence[Sample]) -> Sample:
    return {series: median(sample.get(series, 0) for sample in samples) for series in samples[-1]}


def mebibytes(nodes: list[Sample], *names: str) -> list[float]:
    return [round(node[series] / MIB, 1) for series in names for node in nodes]


def measure_period(cluster: harness.Cluster, end: float) -> list[Sample]:
    """Each node's medians. Fails only if no sample succeeds."""
    samples: list[list[Sample]] = []
    while not samples or time.monotonic() < end:
        try:
            samples.append([sample_node(cluster, node) for node in cluster.ids])
        except REQUEST_ERRORS as error:
            if not samples and time.monotonic() >= end:
                raise
            print(f"skipped a sample: {error}", file=sys.stderr)
        time.sleep(SAMPLE_INTERVAL_S)
    medians = [median_sample(column) for column in zip(*samples, strict=True)]
    print(f"MiB allocated: {mebibytes(medians, ALLOCATED)}, resident: {mebibytes(medians, RESIDENT)}", flush=True)
    return medians


def print_series(periods: list[list[Sample]]) -> None:
    for series in sorted({series for node in periods[-1] for series in node}):
        values = [max(node.get(series, 0) for node in period) for period in periods]
        if any(values):
            print(*(f"{value:12,.0f}" for value in values), series)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="flotilla")
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--rate", type=float, default=2, help="the most rounds per second of each client")
    parser.add_argument("--limit-mib", type=int, default=512, help="each node's memory limit")
    parser.add_argument("--port", type=int, default=17600, help="the first of eighteen ports")
    options = parser.parse_args()
    ports = {listener: options.port + 3 * index for index, listener in enumerate(LISTENERS)}
    with harness.Cluster(options.binary, ports) as cluster, ThreadPoolExecutor(len(CLIENTS)) as pool:
        cluster.start_nodes([f"memory_bytes_max={options.limit_mib * MIB}", *SETTINGS])
        cluster.command("topic", "create", "churn", "retention.ms=60000")
        cluster.command("tree", "set", "etcd", "--retention", "1m", "--yes")
        began, seconds = time.monotonic(), options.minutes * 60
        clients = [pool.submit(run_client, client, cluster, options.rate, began + seconds) for client in CLIENTS]
        periods = [measure_period(cluster, began + seconds * (index + 1) / PERIODS) for index in range(PERIODS)]
        print_series(periods)
        were_served = all(client.result() for client in clients)
        peak_mib = max(cluster.memory_bytes("VmHWM")) / MIB
    for sixth, period in enumerate(periods, 1):
        for resident, allocated in zip(mebibytes(period, RESIDENT), mebibytes(period, ALLOCATED), strict=True):
            emit(sixth=sixth, anonymous_mib=resident, allocated_mib=allocated)
    pairs = zip(*(mebibytes(periods[index], ALLOCATED, RESIDENT) for index in (WARM_UP_PERIODS, -1)), strict=True)
    is_flat = all(last - first <= max(NOISE_MIB, first * GROWTH_SHARE_MAX) for first, last in pairs)
    print(f"memory {'is flat' if is_flat else 'grows'}; the peak was {peak_mib:.0f} MiB")
    return exit_code(were_served and is_flat and peak_mib <= options.limit_mib)


if __name__ == "__main__":
    sys.exit(main())
