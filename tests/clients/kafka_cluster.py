"""Three nodes on loopback that serve Kafka. Tokens are optional, so clients can use SASL or keep their defaults."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TypeVar

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

NODES = (1, 2, 3)
PEER_PORTS_ABOVE, KAFKA_PORTS_ABOVE = 10, 20
# Only ends a hung test: a busy machine is several times slower than an idle one.
TIMEOUT_S = 120

T = TypeVar("T")


def wait_for(what: str, attempt: Callable[[], T | None]) -> T:
    """Repeats `attempt` until it returns something true."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := attempt()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)
    return result


class Cluster:
    """A running cluster. Node N is broker N, and serves HTTP at `port` + N."""

    def __init__(self, binary: Path, folder: Path, port: int) -> None:
        self.binary, self.folder, self.port = binary, folder, port
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.bootstrap = ",".join(f"127.0.0.1:{self.kafka_port(node)}" for node in NODES)

    def kafka_port(self, node: int) -> int:
        return self.port + KAFKA_PORTS_ABOVE + node

    def client_environment(self) -> dict[str, str]:
        """An environment in which no client finds the user's settings."""
        return {"PATH": os.environ["PATH"], "NODE_PATH": os.environ.get("NODE_PATH", ""), "HOME": str(self.folder)}

    def start_node(self, node: int, settings: tuple[str, ...]) -> subprocess.Popen[bytes]:
        peers = self.port + PEER_PORTS_ABOVE
        members = ",".join(f"{n}=127.0.0.1:{peers + n}/127.0.0.1:{self.port + n}" for n in NODES)
        command = [str(self.binary), "server", "--node", str(node), "--data", str(self.folder / f"n{node}"), "--members", members]
        command += ["--peer-listen", f"127.0.0.1:{peers + node}", "--http-listen", f"127.0.0.1:{self.port + node}", "--log", "error"]
        for setting in (
            "worker_threads=2",
            "access.tokens=optional",
            f"access.first_token_file={self.folder / 'admin'}",
            "services.kafka.enabled=true",
            f"services.kafka.listen=127.0.0.1:{self.kafka_port(node)}",
            *settings,
        ):
            command += ["--set", setting]
        self.processes[node] = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        return self.processes[node]

    def run_command(self, *words: str) -> subprocess.CompletedProcess[str]:
        options = ["--nodes", f"127.0.0.1:{self.port + 1}", "--token-file", str(self.folder / "admin")]
        return subprocess.run([str(self.binary), *words, *options], capture_output=True, text=True, check=False)

    def send_signal(self, node: int, number: int) -> None:
        """Also works in a forked process, where Popen takes the node for one that has exited."""
        os.kill(self.processes[node].pid, number)

    def has_exited_node(self) -> bool:
        return any(process.poll() is not None for process in self.processes.values())

    def is_ready(self) -> bool:
        return self.run_command("token", "list").returncode == 0 and all(map(self.knows_all_brokers, NODES))

    def knows_all_brokers(self, node: int) -> bool:
        admin = AdminClient({"bootstrap.servers": f"127.0.0.1:{self.kafka_port(node)}", "log_level": 0})
        try:
            return len(admin.list_topics(timeout=1).brokers) == len(NODES)
        except KafkaException:
            return False

    def create_token(self, name: str, role: str, topic_prefix: str) -> str:
        """A token for the topics that start with `topic_prefix`."""
        created = self.run_command("token", "create", name, "--role", role, "--service", "kafka", "--keys", f"topics/{topic_prefix}")
        assert created.returncode == 0, created.stderr
        return created.stdout.strip()

    def create_topic(self, name: str, partitions: int = 1) -> str:
        admin = AdminClient({"bootstrap.servers": self.bootstrap})
        admin.create_topics([NewTopic(name, partitions)])[name].result(TIMEOUT_S)
        return name


@contextmanager
def running_cluster(binary: Path, port: int, *settings: str) -> Iterator[Cluster]:
    """Starts a cluster in a temporary folder, and removes both afterwards."""
    with ExitStack() as cleanup:
        cluster = Cluster(binary.resolve(), Path(cleanup.enter_context(tempfile.TemporaryDirectory())), port)
        subprocess.run([binary, "token", "first", "--to", cluster.folder / "admin"], capture_output=True, check=True)
        for node in NODES:
            cleanup.callback(cleanup.enter_context(cluster.start_node(node, settings)).kill)
        wait_for("the cluster", lambda: cluster.has_exited_node() or cluster.is_ready())
        assert not cluster.has_exited_node(), "a node did not start"
        yield cluster
