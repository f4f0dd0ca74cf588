"""Kafka's protocol in its flexible encoding: producers of small and large batches, and consumers that follow them."""

from __future__ import annotations

import gzip
import struct
import time

import flotilla_log  # type: ignore[import-not-found]
from harness import security
from telemetry.samples import varint

from .clients import SecureClient
from .cluster import Rounds, TrainingCluster

# API keys with their versions.
PRODUCE, FETCH, INIT_PRODUCER_ID, SASL_HANDSHAKE, SASL_AUTHENTICATE = (0, 9), (1, 12), (22, 1), (17, 1), (36, 1)
TOPIC, PARTITIONS = "orders", 6
NO_TAGS = NULL = b"\0"
NO_PRODUCER, ALL_REPLICAS, GZIP = (-1, -1, -1), -1, 1
FETCH_BYTES_MAX = 1 << 20


def compact(data: bytes) -> bytes:
    return varint(len(data) + 1) + data


def record_batch(cluster: TrainingCluster, count: int, producer: tuple[int, int, int], codec: int = 0) -> bytes:
    """`producer` is its id, its epoch and the first sequence number."""

    def sized(data: bytes) -> bytes:
        return bytes(flotilla_log.varint(len(data)) + data)

    records = b"".join(
        sized(b"\0\0" + flotilla_log.varint(n) + sized(cluster.key().encode()) + sized(cluster.value()) + b"\0")
        for n in range(count)
    )
    now_ms = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", codec, count - 1, now_ms, now_ms, *producer, count)
    checked += gzip.compress(records) if codec == GZIP else records
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, flotilla_log.crc32c(checked)) + checked


class PartitionClient(SecureClient):
    """Writes and reads one partition."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.partition = self.sequence = self.fetch_offset = 0
        if token := security.token():
            self.send(SASL_HANDSHAKE, flotilla_log.string("PLAIN"))
            self.receive(0)
            login = f"\0client\0{token}".encode()
            self.send(SASL_AUTHENTICATE, struct.pack(">i", len(login)) + login)
            self.receive(0)
        self.send(INIT_PRODUCER_ID, struct.pack(">hi", -1, 60_000))
        self.producer_id, self.epoch = struct.unpack(">qh", self.receive(4))

    def send(self, api: tuple[int, int], body: bytes) -> None:
        self.socket.sendall(flotilla_log.request(api, body))

    def receive(self, error_position: int) -> bytes:
        """Returns what follows the error code. Its position counts from the end of the correlation id."""
        response = self.read(int.from_bytes(self.read(4), "big"))[4 + error_position :]
        if code := int.from_bytes(response[:2], "big"):
            raise OSError(f"the Kafka port answered with the error {code}")
        return response[2:]

    def target(self) -> bytes:
        """The start of a list of topics that names one partition. Responses repeat it."""
        return varint(2) + compact(TOPIC.encode()) + varint(2) + struct.pack(">i", self.partition)

    def produce(self, batch: bytes) -> None:
        head = NO_TAGS + NULL + struct.pack(">hi", ALL_REPLICAS, 60_000)
        self.send(PRODUCE, head + self.target() + compact(batch) + NO_TAGS * 3)

    def await_ack(self) -> None:
        self.receive(len(NO_TAGS + self.target()))

    def fetch_all(self) -> None:
        while True:
            head = NO_TAGS + struct.pack(">iiiibii", -1, 500, 1, FETCH_BYTES_MAX, 0, 0, -1)
            position = struct.pack(">iqiqi", -1, self.fetch_offset, -1, -1, FETCH_BYTES_MAX)
            self.send(FETCH, head + self.target() + position + NO_TAGS * 2 + varint(1) + compact(b"") + NO_TAGS)
            # The throttle time, the request's error code and the session precede the topics.
            response = self.receive(len(NO_TAGS) + 10 + len(self.target()))
            # Three offsets, no aborted transactions, the preferred replica and a varint precede the batches.
            start = next(index for index in range(29, len(response)) if response[index] < 0x80) + 1
            while start + 27 <= len(response):
                base_offset, length, last_offset_delta = struct.unpack_from(">qi11xi", response, start)
                self.fetch_offset, start = base_offset + last_offset_delta + 1, start + 12 + length
            if self.fetch_offset >= int.from_bytes(response[:8], "big"):
                return


def produce_and_fetch(cluster: TrainingCluster) -> Rounds:
    cluster.command("topic", "create", TOPIC, f"--partitions={PARTITIONS}")
    clients = cluster.connect(PartitionClient, "kafka", PARTITIONS)
    for partition, client in enumerate(clients):
        client.partition = partition
    # Checksums are slow in Python, so only small batches have sequence numbers, and the others are sent repeatedly.
    repeated = [record_batch(cluster, count, NO_PRODUCER) for count in (1, 1, 1, 9, 9, 70)]
    repeated.append(record_batch(cluster, 40, NO_PRODUCER, GZIP))
    while True:
        depth = cluster.dice.choice([0, 3, 12])
        for client in clients:
            client.produce(record_batch(cluster, 2, (client.producer_id, client.epoch, client.sequence)))
            client.sequence += 2
            for batch in cluster.dice.choices(repeated, k=depth):
                client.produce(batch)
        for client in clients:
            for _ in range(1 + depth):
                client.await_ack()
            client.fetch_all()
        yield
