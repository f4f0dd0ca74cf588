"""The cluster that workloads run against, and the data that they send."""

from __future__ import annotations

import os
import random
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import harness
from comparison.load import SomeClient

LISTENING_SERVICES = {"balancer", "etcd", "graphite", "kafka", "redis", "s3", "syslog", "web", "zookeeper"}
SERVICES_WITHOUT_TOKENS = {"balancer", "syslog", "web"}
# The web server's plaintext port. The balancer does not use TLS for its upstreams.
UPSTREAM = "upstream"
SETTINGS = [
    "worker_threads=2",
    # Instrumented nodes are slow and share the machine. An election would fail the requests in flight.
    "raft.election_timeout_ms_min=2000",
    "raft.election_timeout_ms_max=3000",
    # A short run must also reach snapshots, new log segments and values on disk.
    "raft.snapshot_log_bytes_min=8388608",
    "raft.log_bytes_kept=1048576",
    "storage.segment_bytes=4194304",
    "value_memory_bytes_max=67108864",
]
KEYS = 3000
# Most values are small. The benchmarks use 256 bytes.
VALUE_BYTES = [12] * 4 + [70] * 6 + [150] * 4 + [600] * 4 + [1900, 5000]
# About as compressible as text.
DATA = random.Random(0).randbytes(3 << 20).hex().encode()


class Topology(NamedTuple):
    nodes: int
    groups: int
    # Whether TLS and tokens are required.
    is_secure: bool
    # Multiplies the length of each workload.
    share: float


class TrainingCluster(harness.Cluster):
    """With a folder for `profiles`, each node must write one when it stops."""

    def __init__(
        self, binary: Path, topology: Topology, services: set[str], scale: float, profiles: Path | None
    ) -> None:
        listeners = ["http", "peer", *sorted(services & LISTENING_SERVICES)]
        super().__init__(binary, dict.fromkeys(listeners, 0), topology.nodes)
        self.free_ports = {(name, node): harness.free_port() for name in (*listeners, UPSTREAM) for node in self.ids}
        self.topology, self.scale, self.profiles = topology, scale * topology.share, profiles
        self.services, self.dice = services, random.Random(1)
        self.stopped_cpu_s = 0.0
        self.connections = self.cleanup.enter_context(ExitStack())

    def port_of(self, listener: str, node: int = 1) -> int:
        is_web_port = listener == UPSTREAM and not self.topology.is_secure
        return self.free_ports["web" if is_web_port else listener, node]

    def node_settings(self, node: int) -> dict[str, object]:
        settings = super().node_settings(node)
        if self.topology.is_secure and "web" in self.ports:
            plain, encrypted = self.address(UPSTREAM, node), self.address("web", node)
            settings["services.web.listen"] = f"{plain}/plaintext,https={encrypted}"
        return settings

    def start(self, *command: str | Path, **options: Any) -> harness.Process:
        if self.profiles:
            options["env"] = os.environ | {"LLVM_PROFILE_FILE": str(self.profile_of("%p"))}
        return super().start(*command, **options)

    def profile_of(self, pid: int | str) -> Path:
        assert self.profiles
        return self.profiles / f"{self.folder.name}-{pid}.profraw"

    def start_all(self) -> None:
        settings = [*SETTINGS, f"groups={self.topology.groups}"]
        settings += [f"services.{name}.seal_age_ms=2000" for name in ("logs", "metrics") if name in self.services]
        if self.topology.is_secure:
            public = ",".join(SERVICES_WITHOUT_TOKENS & self.ports.keys())
            self.start_test_nodes([*settings, f"access.public={public}"], always_secure=True)
            os.environ["FLOTILLA_TOKEN"] = self.command("token", "create", "client", "--role=write").strip()
        else:
            self.start_nodes(settings)

    def stop_node(self, node: int) -> None:
        """The profiler's runtime writes its file when `main` returns, which it does after the first SIGTERM."""
        process = self.nodes[node]
        self.stopped_cpu_s += harness.cpu_seconds(process.pid)
        process.popen.terminate()
        if (status := process.popen.wait(harness.TIMEOUT_S)) != 0:
            raise AssertionError(f"node {node} exited with {status}")
        if self.profiles and not ((path := self.profile_of(process.pid)).exists() and path.stat().st_size):
            raise AssertionError(f"node {node} wrote no profile; is the binary instrumented, and the disk not full?")

    def kill_node(self, node: int) -> None:
        """Loses the node's counts since its last start."""
        self.nodes[node].stop(signal.SIGKILL)
        if self.profiles:
            self.profile_of(self.nodes[node].pid).unlink(missing_ok=True)

    def restart_nodes(self, *nodes: int) -> None:
        for node in nodes:
            self.nodes[node].restart()
        self.wait_until("the nodes are ready", self.is_ready)

    def cpu_seconds(self) -> float:
        return self.stopped_cpu_s + super().cpu_seconds()

    def connect(self, client: Callable[[int], SomeClient], listener: str, count: int) -> list[SomeClient]:
        """Connections to all nodes in turn. They stay open until the workload ends."""
        ports = [self.port_of(listener, 1 + number % len(self.ids)) for number in range(count)]
        self.wait_until(f"{listener} listens", lambda: all(map(harness.is_listening, set(ports))))
        return [self.connections.push(client(port)) for port in ports]

    def key(self) -> str:
        """Some keys are popular, and their lengths differ."""
        number = int(KEYS * self.dice.random() ** 2)
        return f"{('u', 'orders', 'session-of-a-signed-in-visitor')[number % 3]}-{number}"

    def value(self, size: int | None = None) -> bytes:
        size = size or self.dice.choice(VALUE_BYTES)
        start = self.dice.randrange(len(DATA) - size)
        return DATA[start : start + size]


# Prepares itself, and yields after each round of requests.
Rounds = Iterator[None]
Workload = Callable[[TrainingCluster], Rounds]
