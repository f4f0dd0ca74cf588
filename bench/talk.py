#!/usr/bin/env python3
"""Compares publish and subscribe with Redis, in turns, and measures what idle clients cost a node.

    apt-get install redis-server     # on Debian
    bench/talk.py target/dist/flotilla

Messages have 100 bytes, and are published one after the other on one connection; subscribers are connections of one
program, and all get every message. Everything listens on loopback, and is ended at the end.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import statistics
import time
from pathlib import Path
from typing import NamedTuple

from comparison.records import emit
from comparison.rounds import median_and_range, medians
from harness import cpu_seconds
from comparison.redis_peer import REDIS, running

TOPIC, PAYLOAD_BYTES = b"bench", 100
HEAD = b"*3\r\n$7\r\nmessage\r\n$%d\r\n%s\r\n$%d\r\n" % (len(TOPIC), TOPIC, PAYLOAD_BYTES)
FRAME_BYTES = len(HEAD) + PAYLOAD_BYTES + 2
# The maximum number of messages in flight to the slowest subscriber.
AHEAD_MAX = 512


class Subscriber(asyncio.Protocol):
    """Counts messages, and records the age of the newest in each chunk."""

    def __init__(self) -> None:
        self.rest = b""
        self.confirmed = False
        self.count = 0
        self.ages_ms: list[float] = []
        self.news = asyncio.Event()

    def data_received(self, data: bytes) -> None:
        self.rest += data
        if not self.confirmed:
            confirmed, _, rest = self.rest.partition(b":1\r\n")
            if confirmed == self.rest:
                return
            self.rest, self.confirmed = rest, True
        whole = len(self.rest) // FRAME_BYTES
        if whole:
            last = self.rest[(whole - 1) * FRAME_BYTES : whole * FRAME_BYTES]
            if not last.startswith(HEAD):
                raise SystemExit(f"a subscriber received an unexpected message: {last!r}")
            self.ages_ms.append((time.monotonic_ns() - int(last[len(HEAD) : len(HEAD) + 20])) / 1e6)
            self.rest = self.rest[whole * FRAME_BYTES :]
            self.count += whole
        self.news.set()


class Reading(NamedTuple):
    """Messages delivered per second, and their latency."""

    per_second: float
    p99_ms: float


async def fan_out(port: int, subscribers: int, messages: int) -> Reading:
    """Publishes as fast as subscribers follow, then one message at a time for the latencies."""
    loop = asyncio.get_running_loop()
    pairs = [await loop.create_connection(Subscriber, "127.0.0.1", port) for _ in range(subscribers)]
    for transport, _ in pairs:
        transport.write(b"SUBSCRIBE %s\r\n" % TOPIC)
    receivers = [protocol for _, protocol in pairs]
    while not all(one.confirmed for one in receivers):
        await asyncio.sleep(0.01)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)

    async def at_least(count: int) -> None:
        for one in receivers:
            while one.count < count:
                one.news.clear()
                await asyncio.wait_for(one.news.wait(), 30)

    def publish() -> None:
        payload = b"%020d" % time.monotonic_ns()
        writer.write(b"PUBLISH %s %s\r\n" % (TOPIC, payload.ljust(PAYLOAD_BYTES, b".")))

    async def answered(count: int) -> None:
        for _ in range(count):
            await reader.readline()

    began, sent = time.monotonic(), 0
    while sent < messages:
        for _ in range(AHEAD_MAX // 4):
            publish()
        sent += AHEAD_MAX // 4
        await answered(AHEAD_MAX // 4)
        await at_least(sent - AHEAD_MAX)
    await at_least(sent)
    took = time.monotonic() - began
    for one in receivers:
        one.ages_ms.clear()
    for _ in range(300):
        publish()
        sent += 1
        await answered(1)
        await at_least(sent)
    ages = [age for one in receivers for age in one.ages_ms]
    for transport, _ in pairs:
        transport.close()
    writer.close()
    return Reading((sent - 300) * subscribers / took, statistics.quantiles(ages, n=100)[98])


def memory_bytes(pid: int) -> int:
    """A process's private memory."""
    rollup = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return sum(int(line.split()[1]) << 10 for line in rollup if line.startswith("Private_"))


async def idle(port: int, pid: int, clients: int, seconds: float) -> tuple[float, float]:
    """The bytes, and the CPU ms per hour, that a client costs when it idles after one request."""

    async def cpu() -> float:
        before = cpu_seconds(pid)
        await asyncio.sleep(seconds)
        return cpu_seconds(pid) - before

    before, alone = memory_bytes(pid), await cpu()
    streams = []
    for _ in range(clients):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1 << 10)
        writer.write(b"PING\r\n")
        await reader.readline()
        streams.append(writer)
    await asyncio.sleep(1)
    bytes_used, beside = memory_bytes(pid) - before, await cpu()
    for writer in streams:
        writer.close()
    return bytes_used / clients, (beside - alone) / seconds * 3600 * 1000 / clients


def main() -> None:
    """Measures row by row."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("flotilla", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--deliveries", type=int, default=200_000, help="messages of a run, times subscribers")
    parser.add_argument("--clients", type=int, default=5_000, help="that are silent")
    parser.add_argument("--seconds", type=float, default=20, help="for which the silent are watched")
    arguments = parser.parse_args()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with running(arguments.flotilla, None, "--maxclients", "10000") as (cluster, redis):
        print(f"{'subscribers':16}{'flotilla, Redis a second':>28}{'ratio':>24}{'p99 ms':>16}")
        for subscribers in (1, 10, 100):
            messages = max(arguments.deliveries // subscribers, AHEAD_MAX)
            pairs = []
            for _ in range(arguments.rounds):
                ours = asyncio.run(fan_out(cluster.port_of("redis"), subscribers, messages))
                pairs.append((ours, asyncio.run(fan_out(REDIS, subscribers, messages))))
                for server, reading in zip(("flotilla", "Redis"), pairs[-1]):
                    emit(subscribers=subscribers, server=server, **reading._asdict())
            ratios = [ours.per_second / theirs.per_second for ours, theirs in pairs]
            ours, theirs = map(medians, zip(*pairs))
            print(
                f"{subscribers:<16}{ours[0]:>16,.0f}, {theirs[0]:>10,.0f}{median_and_range(ratios, 10)}"
                f"{ours[1]:>8.2f}, {theirs[1]:.2f}",
                flush=True,
            )
        for title, port, pid in (("flotilla", cluster.port_of("redis"), cluster.nodes[1].pid), ("Redis", REDIS, redis.pid)):
            bytes_used, cpu_ms = asyncio.run(idle(port, pid, arguments.clients, arguments.seconds))
            print(f"{arguments.clients} silent clients of {title}: {bytes_used:,.0f} bytes each, {cpu_ms:.1f} ms an hour each")


if __name__ == "__main__":
    main()
