"""Three nodes on loopback that serve Kafka. In the plaintext run, tokens are optional."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import harness
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic
from harness import TIMEOUT_S, security

# A leader hands its group to the preferred node after 5 s, unless that node is slow.
SETTLING_TIME_MAX_S = 20


class Cluster(harness.Cluster):
    """Node N is broker N."""

    def __init__(self, binary: Path, port: int) -> None:
        super().__init__(binary, {"http": port, "peer": port + 10, "kafka": port + 20})
        self.bootstrap = ",".join(self.addresses("kafka"))

    def config(self, token: str | None = None) -> dict[str, Any]:
        """librdkafka's settings, by default with the token for all topics."""
        return {"bootstrap.servers": self.bootstrap, **security.librdkafka(token)}

    def python_config(self, token: str | None = None) -> dict[str, Any]:
        """The same for kafka-python and aiokafka."""
        return {"bootstrap_servers": self.bootstrap, **security.kafka_python(token)}

    def external_address(self, node: int) -> str:
        return f"127.0.0.1:{self.port_of('kafka', node) + 5}"

    def node_settings(self, node: int) -> dict[str, object]:
        listen = f"{self.address('kafka', node)},external={self.external_address(node)}"
        return super().node_settings(node) | {"services.kafka.listen": listen}

    def is_ready(self) -> bool:
        return super().is_ready() and all(map(self.knows_all_brokers, self.ids))

    def knows_all_brokers(self, node: int) -> bool:
        admin = AdminClient(self.config(self.admin_token()) | {"bootstrap.servers": self.address("kafka", node), "log_level": 0})
        try:
            return len(admin.list_topics(timeout=1).brokers) == len(self.ids)
        except KafkaException:
            return False

    def await_preferred_leaders(self) -> None:
        """Coordinators move with the leaders, and not every stock client retries NOT_COORDINATOR."""
        deadline = time.monotonic() + SETTLING_TIME_MAX_S
        while time.monotonic() < deadline:
            groups = json.loads(self.inspect("/v1/cluster/map"))["groups"]
            if all(group["leader"] and group["leader"] == group["preferred"] for group in groups):
                return
            time.sleep(0.1)

    def create_token(self, name: str, role: str, topic_prefix: str) -> str:
        """A token for the topics that start with `topic_prefix`."""
        return self.command("token", "create", name, "--role", role, "--service", "kafka", "--keys", f"topics/{topic_prefix}").strip()

    def create_topic(self, name: str, partitions: int = 1) -> str:
        admin = AdminClient(self.config())
        admin.create_topics([NewTopic(name, partitions)])[name].result(TIMEOUT_S)
        return name


@contextmanager
def running_cluster(binary: Path, port: int, *settings: str) -> Iterator[Cluster]:
    """Starts a cluster in a temporary folder, and removes both afterwards."""
    with Cluster(binary, port) as cluster:
        cluster.start_test_nodes(settings, tokens="optional")
        cluster.log_in("kafka")
        cluster.await_preferred_leaders()
        yield cluster
