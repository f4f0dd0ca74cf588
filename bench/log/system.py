"""What compare.py needs from a log.

The clients encode a batch once and send it repeatedly, and only count what they receive. A stock client would take a large share of two
cores from the servers.
"""

from __future__ import annotations

import os
from typing import Protocol

from comparison.cluster import Cluster

RECORD_BYTES = 1024
PAYLOAD = os.urandom(RECORD_BYTES)
# A consumer asks for this many records, or their size, at a time.
FETCH_RECORDS = 4096
TIMEOUT_S = 60.0


class Producer(Protocol):
    """Sends batches of a fixed size to one partition."""

    def send(self) -> None: ...

    def await_ack(self) -> None:
        """Waits until the oldest unacknowledged batch is stored."""

    def __enter__(self) -> Producer: ...

    def __exit__(self, *_: object) -> None: ...


class System(Protocol):
    """A running log. Nodes are numbered from 0."""

    cluster: Cluster

    def create_topic(self, topic: str, partitions: int) -> None: ...

    def leader(self, topic: str, partition: int, asked_node: int = 0) -> int: ...

    def producer(self, node: int, topic: str, partition: int, batch_records: int, timeout_s: float = TIMEOUT_S) -> Producer: ...

    def consume(self, node: int, topic: str, partition: int, records: int) -> None:
        """Reads this many records from the partition's start."""
