#!/usr/bin/env python3
"""Compares graphs of many days on one flotilla node with one Prometheus server.

    apt-get install prometheus
    bench/long_queries.py target/dist/flotilla
    bench/long_queries.py target/dist/flotilla --series 500 --only flotilla

Both get the same CPU counters, with a sample every 15 s, by remote write. Once their merges have ended they are
restarted, so that their peak memory is that of the queries. They then take turns at
`sum by (mode) (rate(node_cpu_seconds_total[5m]))` over all days, with warm caches. Results that differ fail the run.
At its defaults it sends 202 million samples to each, which takes about five minutes.
"""

from __future__ import annotations

import argparse
import json
import math
import random
import statistics
import struct
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass

from comparison.records import emit
from harness import Cluster, Process, installed, is_ok, wait_for

INTERVAL_MS = 15_000
QUERY = "sum by (mode) (rate(node_cpu_seconds_total[5m]))"
STEPS_S = [600, 3600, 86_400]
# Each mode's usual share of a CPU's time.
MODES = {"idle": 0.7, "user": 0.2, "system": 0.06, "iowait": 0.02, "softirq": 0.01}
CPUS_PER_HOST = 8
# The series share this many histories for each mode. That is more than a compressed page has room for.
HISTORIES = 12
# A request spans less than the hour by which Prometheus lets a sample lag, and has under 200,000 samples.
REQUEST_SAMPLES, REQUEST_SERIES = 180, 1000
REMOTE_WRITE = {"content-type": "application/x-protobuf", "content-encoding": "snappy"}
# A server whose CPU time grows by less in two seconds has ended its merges.
IDLE_CPU_S = 0.1

Graph = dict[tuple[str, float], float]


@dataclass
class MetricServer:
    name: str
    process: Process
    url: str

    def write(self, body: bytes) -> None:
        """Sends again while the server is behind with its merges."""

        def attempt() -> bool:
            try:
                with urllib.request.urlopen(urllib.request.Request(f"{self.url}/api/v1/write", body, REMOTE_WRITE)):
                    return True
            except urllib.error.HTTPError as error:
                if error.code != 503:
                    raise
                return False

        wait_for(f"{self.name} takes the samples", attempt)

    def wait_until_ready(self) -> None:
        wait_for(f"{self.name} is ready", lambda: is_ok(f"{self.url}/-/ready"))

    def graph(self, start_s: int, end_s: int, step_s: int) -> tuple[float, Graph]:
        """The seconds that the query took, and its values by mode and time."""
        form = urllib.parse.urlencode({"query": QUERY, "start": start_s, "end": end_s, "step": step_s})
        began = time.monotonic()
        with urllib.request.urlopen(f"{self.url}/api/v1/query_range?{form}") as response:
            body = response.read()
        seconds, result = time.monotonic() - began, json.loads(body)["data"]["result"]
        return seconds, {(one["metric"]["mode"], at): float(value) for one in result for at, value in one["values"]}


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def field(number: int, content: bytes) -> bytes:
    return bytes([number << 3 | 2]) + varint(len(content)) + content


def history(seed: int, share: float, start_ms: int) -> Iterator[bytes]:
    """The encoded samples of one request after another: hundredths of seconds, at times that are sometimes late."""
    dice, ticks = random.Random(seed), 0
    # No sample lies on the start of a window, where Prometheus 2 differs.
    time_ms = start_ms + dice.randrange(1, INTERVAL_MS - 100)
    while True:
        encoded = []
        for _ in range(REQUEST_SAMPLES):
            ticks += max(0, round(dice.gauss(1, 0.2) * share * INTERVAL_MS / 10))
            delay_ms = dice.randrange(20) if dice.random() < 0.05 else 0
            encoded.append(field(2, struct.pack("<BdB", 0x09, ticks / 100, 0x10) + varint(time_ms + delay_ms)))
            time_ms += INTERVAL_MS
        yield b"".join(encoded)


def series_labels(number: int) -> bytes:
    cpu, mode = divmod(number, len(MODES))
    labels = {
        "__name__": "node_cpu_seconds_total",
        "cpu": str(cpu % CPUS_PER_HOST),
        "instance": f"host{cpu // CPUS_PER_HOST:05}:9100",
        "job": "node",
        "mode": list(MODES)[mode],
    }
    return b"".join(field(1, field(1, name.encode()) + field(2, value.encode())) for name, value in labels.items())


def remote_write_requests(series: int, start_s: int, end_s: int) -> Iterator[bytes]:
    shares = list(MODES.values()) * HISTORIES
    histories = [history(seed, share, start_s * 1000) for seed, share in enumerate(shares)]
    labels = [series_labels(number) for number in range(series)]
    for _ in range((end_s - start_s) * 1000 // INTERVAL_MS // REQUEST_SAMPLES):
        samples = [next(each) for each in histories]
        for first in range(0, series, REQUEST_SERIES):
            numbers = range(first, min(series, first + REQUEST_SERIES))
            message = b"".join(field(1, labels[number] + samples[number % len(samples)]) for number in numbers)
            # Snappy with one literal.
            yield varint(len(message)) + struct.pack("<BI", 0xFC, len(message) - 1) + message


def start_servers(cluster: Cluster, options: argparse.Namespace) -> list[MetricServer]:
    servers = []
    if options.only != "prometheus":
        cluster.start_nodes(["services.metrics.record_own=false"])
        servers.append(MetricServer("flotilla", cluster.nodes[1], cluster.url("/v1/metrics")))
    if options.only != "flotilla":
        address = f"127.0.0.1:{options.port + 2}"
        flags = [f"--web.listen-address={address}", "--config.file=/dev/null", "--storage.tsdb.path=prometheus"]
        process = cluster.start(installed("prometheus"), *flags, "--web.enable-remote-write-receiver")
        servers.append(MetricServer("Prometheus", process, f"http://{address}"))
    return servers


def wait_until_idle(cluster: Cluster) -> None:
    def is_idle() -> bool:
        before_s = cluster.cpu_seconds()
        time.sleep(2)
        return cluster.cpu_seconds() - before_s < IDLE_CPU_S

    wait_for("the merges have ended", is_idle, timeout_s=900)


def compare(servers: list[MetricServer], rounds: int, start_s: int, end_s: int, step_s: int) -> None:
    """The first round warms the caches and compares the results."""
    first, *others = (server.graph(start_s, end_s, step_s)[1] for server in servers)
    for other in others:
        if first.keys() != other.keys() or not all(math.isclose(first[key], other[key]) for key in first):
            sys.exit(f"the results differ at a step of {step_s} s")
    times_s: dict[str, list[float]] = {server.name: [] for server in servers}
    for number in range(rounds):
        for server in servers[:: -1 if number % 2 else 1]:
            times_s[server.name].append(server.graph(start_s, end_s, step_s)[0])
    for name, each in times_s.items():
        for seconds in each:
            emit(step_s=step_s, server=name, ms=seconds * 1e3)
        spread = f"{min(each) * 1e3:,.0f} to {max(each) * 1e3:,.0f}"
        print(f"step {step_s} s, {len(first)} values, {name}: {statistics.median(each) * 1e3:,.0f} ms ({spread})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="flotilla, optimised")
    parser.add_argument("--series", type=int, default=5000)
    parser.add_argument("--days", type=float, default=7)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=["flotilla", "prometheus"], help="measure one side")
    parser.add_argument("--port", type=int, default=8800, help="the first of three ports")
    options = parser.parse_args()
    end_s = int(time.time()) // 3600 * 3600
    start_s = end_s - round(options.days * 24) * 3600
    with Cluster(options.binary, {"http": options.port, "peer": options.port + 1}, size=1) as cluster:
        servers = start_servers(cluster, options)
        for server in servers:
            server.wait_until_ready()
        for request in remote_write_requests(options.series, start_s, end_s):
            for server in servers:
                server.write(request)
        wait_until_idle(cluster)
        for server in servers:
            server.process.restart()
            server.wait_until_ready()
        wait_until_idle(cluster)
        idle_bytes = [server.process.memory_bytes("VmHWM") for server in servers]
        for step_s in STEPS_S:
            compare(servers, options.rounds, start_s, end_s, step_s)
        for server, before in zip(servers, idle_bytes, strict=True):
            peak = server.process.memory_bytes("VmHWM")
            emit(server=server.name, idle_mib=before >> 20, peak_mib=peak >> 20)
            print(f"peak memory, {server.name}: {peak >> 20} MiB; {before >> 20} MiB before the queries")


if __name__ == "__main__":
    main()
