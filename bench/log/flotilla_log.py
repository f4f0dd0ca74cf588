"""flotilla's log, through a minimal Kafka client. Producers ask for acks=all, and are not idempotent."""

from __future__ import annotations

import functools
import struct
import time

from comparison.cluster import CLIENT, Cluster
from comparison.load import Client
from system import FETCH_RECORDS, PAYLOAD, RECORD_BYTES, TIMEOUT_S

# The offset of the S3 ports from --port.
S3 = 9
# API keys with their versions.
PRODUCE, FETCH, METADATA, CREATE_TOPICS = (0, 3), (1, 4), (3, 1), (19, 2)
TOPIC_ALREADY_EXISTS = 36
ALL_REPLICAS = -1


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def varint(number: int) -> bytes:
    """Zigzag encoding of a number that is not negative."""
    number, encoded = number << 1, bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*encoded, number])


def crc32c(data: bytes) -> int:
    table = list(range(256))
    for _ in range(8):
        table = [entry >> 1 ^ (0x82F63B78 if entry & 1 else 0) for entry in table]
    crc = 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


@functools.cache
def record_batch(count: int) -> bytes:
    """An uncompressed batch of format 2, whose records have no key and no headers."""
    no_key = b"\x01"
    records = (b"\0\0" + varint(n) + no_key + varint(RECORD_BYTES) + PAYLOAD + b"\0" for n in range(count))
    now_ms = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 0, count - 1, now_ms, now_ms, -1, -1, -1, count)
    checked += b"".join(varint(len(record)) + record for record in records)
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def request(api: tuple[int, int], body: bytes) -> bytes:
    message = struct.pack(">hhi", *api, 0) + string("bench") + body
    return struct.pack(">i", len(message)) + message


def one_partition(topic: str, partition: int) -> bytes:
    """The start of a list of topics that names one partition. Responses repeat it."""
    return struct.pack(">i", 1) + string(topic) + struct.pack(">ii", 1, partition)


class Response:
    """Reads a response's fields in order."""

    def __init__(self, data: bytes) -> None:
        # Skips the correlation id.
        self.data, self.position = data, 4

    def take(self, layout: str) -> tuple[int, ...]:
        fields = struct.unpack_from(layout, self.data, self.position)
        self.position += struct.calcsize(layout)
        return fields

    def skip_string(self) -> None:
        (length,) = self.take(">h")
        self.position += max(length, 0)

    def check_error(self, allowed: int = 0) -> None:
        if (code := self.take(">h")[0]) not in (0, allowed):
            raise OSError(f"the broker answered with Kafka's error {code}")


class KafkaClient(Client):
    def receive(self) -> Response:
        length = int.from_bytes(self.reader.read(4), "big")
        if not length or len(data := self.reader.read(length)) < length:
            raise OSError("the broker closed the connection")
        return Response(data)

    def call(self, api: tuple[int, int], body: bytes) -> Response:
        self.socket.sendall(request(api, body))
        return self.receive()


class KafkaProducer(KafkaClient):
    def __init__(self, port: int, topic: str, partition: int, batch_records: int, timeout_s: float) -> None:
        super().__init__(port, timeout_s)
        batch, self.target = record_batch(batch_records), one_partition(topic, partition)
        head = struct.pack(">hhi", -1, ALL_REPLICAS, int(TIMEOUT_S * 1000))
        self.request = request(PRODUCE, head + self.target + struct.pack(">i", len(batch)) + batch)

    def send(self) -> None:
        self.socket.sendall(self.request)

    def await_ack(self) -> None:
        response = self.receive()
        response.position += len(self.target)
        response.check_error()


class FlotillaLog:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        cluster.start_flotilla({"kafka": CLIENT, "s3": S3})

    def create_topic(self, topic: str, partitions: int, retention_bytes: int = -1) -> None:
        config = struct.pack(">i", 1) + string("retention.bytes") + string(str(retention_bytes))
        body = struct.pack(">i", 1) + string(topic) + struct.pack(">ihi", partitions, -1, 0) + config + struct.pack(">i?", 30_000, False)
        with KafkaClient(self.cluster.port, TIMEOUT_S) as client:
            response = client.call(CREATE_TOPICS, body)
        response.take(">ii")
        response.skip_string()
        response.check_error(allowed=TOPIC_ALREADY_EXISTS)

    def leader(self, topic: str, partition: int, asked_node: int = 0) -> int:
        with KafkaClient(self.cluster.port + asked_node, TIMEOUT_S) as client:
            response = client.call(METADATA, struct.pack(">i", 1) + string(topic))
        ports = {}
        for _ in range(*response.take(">i")):
            (broker,) = response.take(">i")
            response.skip_string()
            (ports[broker],) = response.take(">i")
            response.skip_string()
        # The controller, the number of topics, and the topic's head.
        response.take(">ii")
        response.check_error()
        response.skip_string()
        for _ in range(response.take(">?i")[1]):
            _error, index, leader = response.take(">hii")
            if index == partition and leader in ports:
                return ports[leader] - self.cluster.port
            # The replicas, and those in sync.
            for _ in range(2):
                response.take(f">{response.take('>i')[0]}i")
        raise OSError(f"partition {partition} of {topic} has no leader")

    def producer(self, node: int, topic: str, partition: int, batch_records: int, timeout_s: float = TIMEOUT_S) -> KafkaProducer:
        return KafkaProducer(self.cluster.port + node, topic, partition, batch_records, timeout_s)

    def consume(self, node: int, topic: str, partition: int, records: int) -> None:
        offset, target, bytes_max = 0, one_partition(topic, partition), FETCH_RECORDS * RECORD_BYTES
        head = struct.pack(">iiiib", -1, 500, 1, bytes_max, 0) + target
        with KafkaClient(self.cluster.port + node, TIMEOUT_S) as client:
            while offset < records:
                response = client.call(FETCH, head + struct.pack(">qi", offset, bytes_max))
                response.position += 4 + len(target)
                response.check_error()
                end_offset, _stable_offset, _aborted, _length = response.take(">qqii")
                if end_offset < records:
                    raise OSError(f"partition {partition} of {topic} has {end_offset} records instead of {records}")
                while response.position < len(response.data):
                    start = response.position
                    base_offset, length, last_offset_delta = response.take(">qi11xi")
                    offset, response.position = base_offset + last_offset_delta + 1, start + 12 + length
