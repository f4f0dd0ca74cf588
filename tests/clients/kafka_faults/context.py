"""What all clients of the fault test share: the topic's layout, the records' payloads, and the history."""

from __future__ import annotations

import itertools
import json
import os
import random
import sys
import threading
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Message
from harness import security

TOPIC = "faults"
PARTITIONS = range(6)
# The other partitions get no markers, so their offsets must have no gaps at all.
TRANSACTIONAL_PARTITIONS = range(3)
# The partition that the exactly-once copier reads.
SOURCE_PARTITION = 5
PAYLOAD_BYTES_MAX = 8 << 10
# With the defaults, clients would wait for a paused node for up to a minute.
REQUEST_TIMEOUT_MS = 4000

Settings = dict[str, Any]


class Context:
    """Prints the history in the format of libs/general/checker/src/partitioned_log/event.rs. All methods are thread-safe."""

    def __init__(self, brokers: str, seed: int) -> None:
        self.seed = seed
        self.settings: Settings = {
            "bootstrap.servers": brokers,
            **security.librdkafka(),
            "socket.timeout.ms": REQUEST_TIMEOUT_MS,
            "socket.connection.setup.timeout.ms": REQUEST_TIMEOUT_MS,
            "topic.metadata.refresh.interval.ms": 5000,
            "reconnect.backoff.max.ms": 500,
            "retry.backoff.max.ms": 300,
            "log_level": 2,
            "error_cb": raise_if_fatal,
        }
        if debug := os.environ.get("FLOTILLA_TEST_KAFKA_DEBUG"):
            self.settings |= {"debug": debug, "log_level": 7}
        self.producers_stop = threading.Event()
        self.ids = itertools.count()
        self.pool = random.Random(seed).randbytes(2 * PAYLOAD_BYTES_MAX)
        self.lock = threading.Lock()

    def random(self, name: str) -> random.Random:
        return random.Random(f"{self.seed} {name}")

    def new_id(self) -> int:
        """A value, transaction or consumer that is unique in the history."""
        with self.lock:
            return next(self.ids)

    def record(self, event: str, **fields: object) -> None:
        line = json.dumps({"type": event, **fields}) + "\n"
        with self.lock:
            sys.stdout.write(line)
            sys.stdout.flush()

    def encode(self, value: int, size: int) -> tuple[bytes, bytes]:
        """A record's key and payload. The key determines the payload, so consumers can verify every byte."""
        start = value % PAYLOAD_BYTES_MAX
        return f"{value} {size}".encode(), self.pool[start : start + size]

    def decode(self, message: Message) -> tuple[int, int]:
        """A record's offset and value."""
        value, size = map(int, (message.key() or b"").split())
        offset = message.offset()
        if offset is None or (message.key(), message.value()) != self.encode(value, size):
            raise AssertionError(f"value {value} at offset {offset} of partition {message.partition()} is corrupt")
        return offset, value


def raise_if_fatal(error: KafkaError) -> None:
    if error.fatal():
        raise KafkaException(error)
