#!/usr/bin/env python3
"""Compares flotilla's Redis endpoint with Valkey, at the same number of copies and the same durability.

    micromamba create -y -p /tmp/valkey -c conda-forge valkey-server && PATH=/tmp/valkey/bin:$PATH
    bench/valkey.py target/dist/flotilla              # one node beside one Valkey
    bench/valkey.py target/dist/flotilla --nodes 3    # three nodes beside a primary with two replicas
    bench/valkey.py target/dist/flotilla --secure     # both with TLS, also between servers, and a password

Every Valkey runs with `appendfsync always`. With replicas, `WAITAOF 1 1` follows each write, or each pipeline of
writes, so that two of three servers have synced it. valkey-benchmark sends the commands to flotilla's leader and to the
primary in turns. Each row starts new servers, and a run that is not counted fills them. An error reply fails the run.
"""

from __future__ import annotations

import argparse
import csv
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from comparison.records import emit
from comparison.rounds import median_and_range, medians
from harness import Cluster, cpu_seconds, installed, is_listening, security

PORTS = {"http": 7501, "peer": 7511, "redis": 7521}
VALKEY_PORT = 7531
VALKEY_OPTIONS = ("--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--appendfsync", "always")
VALUE_BYTES = 256

# As valkey-benchmark's own tests send them.
COMMANDS = {
    "set": "SET key:__rand_int__ __data__",
    "get": "GET key:__rand_int__",
    "incr": "INCR counter:__rand_int__",
    "lpush": "LPUSH mylist __data__",
    "hset": "HSET myhash element:__rand_int__ __data__",
}


class Workload(NamedTuple):
    command: str
    connections: int
    pipeline: int


class Reading(NamedTuple):
    per_second: float
    p99_ms: float
    cpu_us: float


@dataclass
class System:
    """The port that takes the commands, and all processes that serve them."""

    port: int
    pids: list[int]
    keys: int
    needs_waitaof: bool = False

    def measure(self, workload: Workload, requests: int) -> Reading:
        # valkey-benchmark counts every command of a sequence as a request, and has one latency for the sequence.
        sequence = [str(workload.pipeline), *COMMANDS[workload.command].split()]
        length, sequences = workload.pipeline, requests // workload.pipeline
        if self.needs_waitaof and workload.command != "get":
            sequence, length = [*sequence, ";", "WAITAOF", "1", "1", "0"], length + 1
        flags = {"-p": self.port, "-c": workload.connections, "-n": sequences * length, "-d": VALUE_BYTES}
        words = [str(word) for pair in (*flags.items(), ("-r", self.keys)) for word in pair]
        before_s = self.cpu_seconds()
        command = [installed("valkey-benchmark"), *login_flags(), *words, "--csv", "--", *sequence]
        output = subprocess.run(command, capture_output=True, text=True, timeout=600, check=True).stdout
        [result] = csv.DictReader(line for line in output.splitlines() if line.startswith('"'))
        cpu_us = (self.cpu_seconds() - before_s) * 1e6 / (sequences * workload.pipeline)
        return Reading(float(result["rps"]) * workload.pipeline / length, float(result["p99_latency_ms"]), cpu_us)

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.pids))


def login_flags() -> list[str]:
    """For Valkey's clients. flotilla's token is also Valkey's password."""
    authority, token = security.authority(), security.token()
    return ["--tls", "--cacert", authority, "-a", token] if authority and token else []


def valkey_listener(cluster: Cluster, port: int) -> list[str]:
    if not login_flags():
        return ["--port", str(port)]
    folder = security.certificates(cluster.binary)
    settings = {
        "port": 0,
        "tls-port": port,
        "tls-ca-cert-file": folder / "authority.pem",
        "tls-cert-file": folder / "node.pem",
        "tls-key-file": folder / "node-key.pem",
        "tls-auth-clients": "no",
        "tls-replication": "yes",
        "requirepass": security.token(),
        "masterauth": security.token(),
    }
    return [word for name, value in settings.items() for word in (f"--{name}", str(value))]


def start_flotilla(cluster: Cluster, options: argparse.Namespace) -> System:
    settings = [f"worker_threads={max(1, (os.cpu_count() or 1) // (len(cluster.ids) + 1))}", *options.set]
    if options.secure:
        cluster.start_test_nodes(settings, always_secure=True)
        cluster.log_in("redis")
    else:
        cluster.start_nodes(settings)
    leader = int(json.loads(cluster.inspect("/v1/cluster"))["groups"][0]["leader"])
    cluster.wait_until("flotilla listens", lambda: is_listening(cluster.port_of("redis", leader)))
    return System(cluster.port_of("redis", leader), [node.pid for node in cluster.nodes.values()], options.keys)


def start_valkey(cluster: Cluster, keys: int) -> System:
    pids = []
    for number in range(len(cluster.ids)):
        folder = cluster.folder / f"valkey{number}"
        folder.mkdir()
        role = ["--replicaof", "127.0.0.1", str(VALKEY_PORT)] if number else ["--repl-diskless-sync-delay", "0"]
        flags = [*valkey_listener(cluster, VALKEY_PORT + number), "--dir", str(folder), *role, *VALKEY_OPTIONS]
        pids.append(cluster.start(installed("valkey-server"), *flags).pid)

    def is_ready() -> bool:
        command = [installed("valkey-cli"), *login_flags(), "-p", str(VALKEY_PORT), "info", "replication"]
        info = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        return "role:master" in info and info.count("state=online") == len(pids) - 1

    cluster.wait_until("Valkey's replicas are online", is_ready)
    return System(VALKEY_PORT, pids, keys, needs_waitaof=len(pids) > 1)


@contextmanager
def running_systems(options: argparse.Namespace) -> Iterator[list[System]]:
    with Cluster(options.binary, PORTS, size=options.nodes, parent=options.dir) as cluster:
        yield [start_flotilla(cluster, options), start_valkey(cluster, options.keys)]


def compare(options: argparse.Namespace, workload: Workload) -> None:
    requests = options.requests * min(workload.pipeline, 3) // (1 if workload.connections > 1 else 20)
    filling = Workload("set" if workload.command == "get" else workload.command, 64, 16)
    ours: list[Reading] = []
    theirs: list[Reading] = []
    with running_systems(options) as systems:
        for system in systems:
            system.measure(filling, 2 * options.keys)
        for number in range(options.rounds):
            for system, readings in list(zip(systems, [ours, theirs], strict=True))[:: -1 if number % 2 else 1]:
                readings.append(system.measure(workload, requests))
    for server, readings in (("flotilla", ours), ("Valkey", theirs)):
        for reading in readings:
            emit(server=server, nodes=options.nodes, **workload._asdict(), **reading._asdict())
    ratios = [one.per_second / other.per_second for one, other in zip(ours, theirs, strict=True)]
    flotilla, valkey = Reading(*medians(ours)), Reading(*medians(theirs))
    cells = [
        f"{workload.command.upper()}, {workload.connections}, {workload.pipeline}",
        f"{flotilla.per_second:,.0f}",
        f"{valkey.per_second:,.0f}",
        median_and_range(ratios),
        f"{flotilla.p99_ms:.1f}, {valkey.p99_ms:.1f}",
        f"{flotilla.cpu_us:.1f}, {valkey.cpu_us:.1f}",
    ]
    print(" | ".join(cells), flush=True)


def parse_workload(text: str) -> Workload:
    command, connections, pipeline = text.split(",")
    if command not in COMMANDS:
        raise argparse.ArgumentTypeError(f"the commands are {', '.join(COMMANDS)}")
    return Workload(command, int(connections), int(pipeline))


def main() -> None:
    defaults = [*(Workload(command, 64, 1) for command in COMMANDS), Workload("set", 64, 16)]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="flotilla, optimised")
    parser.add_argument(
        "workloads", nargs="*", type=parse_workload, default=defaults, help="each COMMAND,CONNECTIONS,PIPELINE"
    )
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=100_000, help="of one run; thrice as many in pipelines")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--secure", action="store_true", help="TLS and a token or password for both systems")
    parser.add_argument("--set", action="append", default=[], metavar="SETTING=VALUE", help="for flotilla's nodes")
    parser.add_argument("--dir", type=Path, help="a folder on the disk to measure")
    options = parser.parse_args()
    print("command, connections, pipeline | flotilla/s | Valkey/s | ratio (range) | p99 ms | CPU µs per command")
    for workload in options.workloads:
        compare(options, workload)


if __name__ == "__main__":
    main()
