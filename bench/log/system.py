"""What compare.py needs from a log, and the socket that both clients use.

The clients encode a batch once and send it repeatedly, and only count what they receive. A stock client would take a large share of two
cores from the servers.
"""

from __future__ import annotations

import os
import socket
from typing import Protocol, TypeVar

from comparison.cluster import Cluster

RECORD_BYTES = 1024
PAYLOAD = os.urandom(RECORD_BYTES)
# A consumer asks for this many records, or their size, at a time.
FETCH_RECORDS = 4096
TIMEOUT_S = 60.0

SomeClient = TypeVar("SomeClient", bound="Client")


class Client:
    """A connection to a port on loopback. Every error that the server reports raises OSError."""

    def __init__(self, port: int, timeout_s: float) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def __enter__(self: SomeClient) -> SomeClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()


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
