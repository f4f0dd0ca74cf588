"""NATS JetStream, through a minimal client. A partition is a stream with three replicas in files."""

from __future__ import annotations

import json
from typing import Any

from comparison.cluster import NODES, PEER, Cluster
from comparison.load import Client
from system import FETCH_RECORDS, PAYLOAD, TIMEOUT_S

# The API leaves some requests unanswered during an election.
API_TIMEOUT_S = 5
NO_RESPONDERS = b"NATS/1.0 503"


class NatsClient(Client):
    """Receives replies on a subject of its own. It ignores pings, which servers tolerate for minutes."""

    def __init__(self, port: int, timeout_s: float) -> None:
        super().__init__(port, timeout_s)
        self.inbox = f"inbox.{port}.{self.socket.getsockname()[1]}"
        self.reader.readline()
        options = json.dumps({"verbose": False, "headers": True, "no_responders": True})
        self.socket.sendall(f"CONNECT {options}\r\nSUB {self.inbox} 1\r\n".encode())
        self.unclaimed, self.tail = 0, b""

    def publication(self, subject: str, payload: bytes) -> bytes:
        return f"PUB {subject} {self.inbox} {len(payload)}\r\n".encode() + payload + b"\r\n"

    def call(self, api: str, body: object = None) -> Any:
        self.socket.sendall(self.publication(f"$JS.API.{api}", b"" if body is None else json.dumps(body).encode()))
        while (line := self.reader.readline()).startswith((b"PING", b"INFO")):
            pass
        if not line.startswith(b"MSG"):
            raise OSError(f"{api} was answered with {line!r}")
        if "error" in (reply := json.loads(self.reader.readline())):
            raise OSError(f"{api} failed: {reply['error']}")
        return reply

    def await_occurrences(self, marker: bytes, count: int, errors: tuple[bytes, ...] = ()) -> None:
        """Reads until `marker` has arrived `count` more times. This is much cheaper than parsing each message."""
        while self.unclaimed < count:
            if not (received := self.reader.read1(1 << 20)):
                raise OSError("the server closed the connection")
            data = self.tail + received
            if any(error in data for error in errors):
                raise OSError(f"the server answered {data[-300:]!r}")
            self.unclaimed += data.count(marker)
            self.tail = data[1 - len(marker) :]
        self.unclaimed -= count


class NatsProducer(NatsClient):
    """Writes a batch's messages at once. Each has its own acknowledgement, as with the stock clients' asynchronous publish.

    JetStream's atomic batches are no faster: the server already syncs many messages together.
    """

    def __init__(self, port: int, stream: str, batch_records: int, timeout_s: float) -> None:
        super().__init__(port, timeout_s)
        self.batch, self.batch_records = self.publication(stream, PAYLOAD) * batch_records, batch_records

    def send(self) -> None:
        self.socket.sendall(self.batch)

    def await_ack(self) -> None:
        self.await_occurrences(b'\r\n{"stream":"', self.batch_records, errors=(b'"error"', b"-ERR", NO_RESPONDERS))


class JetStream:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        peers = [f"127.0.0.1:{cluster.options.port + PEER + n}" for n in range(NODES)]
        for n in range(NODES):
            config = {
                "server_name": f"n{n}",
                "listen": f"127.0.0.1:{cluster.port + n}",
                "jetstream": {"store_dir": f"n{n}", "sync_interval": "always"},
                "cluster": {"name": "bench", "listen": peers[n], "routes": [f"nats://{peer}" for peer in peers]},
            }
            (cluster.folder / f"n{n}.conf").write_text(json.dumps(config))
            cluster.start(cluster.options.nats, "--config", f"n{n}.conf")

    def call(self, node: int, api: str, body: object = None) -> Any:
        with NatsClient(self.cluster.port + node, API_TIMEOUT_S) as client:
            return client.call(api, body)

    def create_topic(self, topic: str, partitions: int) -> None:
        for stream in (f"{topic}-{partition}" for partition in range(partitions)):
            self.call(0, f"STREAM.CREATE.{stream}", {"name": stream, "storage": "file", "num_replicas": NODES})

    def leader(self, topic: str, partition: int, asked_node: int = 0) -> int:
        if not (name := self.call(asked_node, f"STREAM.INFO.{topic}-{partition}")["cluster"].get("leader")):
            raise OSError(f"partition {partition} of {topic} has no leader")
        return int(name.removeprefix("n"))

    def producer(self, node: int, topic: str, partition: int, batch_records: int, timeout_s: float = TIMEOUT_S) -> NatsProducer:
        return NatsProducer(self.cluster.port + node, f"{topic}-{partition}", batch_records, timeout_s)

    def consume(self, node: int, topic: str, partition: int, records: int) -> None:
        """Like a Kafka fetch, the consumer stores no position and acknowledges nothing."""
        stream = f"{topic}-{partition}"
        config = {"name": "reader", "ack_policy": "none", "num_replicas": 1, "mem_storage": True}
        with NatsClient(self.cluster.port + node, TIMEOUT_S) as client:
            client.call(f"CONSUMER.CREATE.{stream}.reader", {"stream_name": stream, "config": config})
            for first in range(0, records, FETCH_RECORDS):
                count = min(FETCH_RECORDS, records - first)
                client.socket.sendall(client.publication(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.reader", b'{"batch":%d}' % count))
                client.await_occurrences(f"MSG {stream} ".encode(), count)
