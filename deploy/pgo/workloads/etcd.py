"""etcd's gRPC API: puts, ranges, Kubernetes' transactions, leases and watches."""

from __future__ import annotations

import itertools
from collections.abc import Callable

from harness import security
from telemetry.samples import protobuf_field, varint

from .cluster import Rounds, TrainingCluster
from .grpc import GrpcClient

PUT, RANGE, TXN, DELETE, COMPACT = (
    f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "Txn", "DeleteRange", "Compact")
)
GRANT, WATCH = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Watch/Watch"
AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"
# Compare's results and targets.
EQUAL, GREATER, MOD_REVISION = 0, 1, 2


def message(*fields: tuple[int, int | bytes]) -> bytes:
    return b"".join(
        varint(number << 3) + varint(value) if isinstance(value, int) else protobuf_field(number, value)
        for number, value in fields
    )


def take_varint(data: bytes) -> tuple[int, bytes]:
    length = next(index for index, byte in enumerate(data, 1) if byte < 0x80)
    return sum((byte & 0x7F) << 7 * index for index, byte in enumerate(data[:length])), data[length:]


def field_of(data: bytes, number: int) -> bytes:
    """The content of a field, or its varint. The message may have no fields of a fixed size."""
    while data:
        tag, data = take_varint(data)
        value, data = take_varint(data)
        content, data = (data[:value], data[value:]) if tag & 7 else (varint(value), data)
        if tag >> 3 == number:
            return content
    raise OSError(f"the response has no field {number}")


class EtcdClient(GrpcClient):
    def __init__(self, port: int) -> None:
        super().__init__(port)
        if token := security.token():
            response = self.call(AUTHENTICATE, message((1, b"client"), (2, token.encode())))
            self.headers.append(("token", field_of(response, 2).decode()))


def mixed_calls(cluster: TrainingCluster) -> Rounds:
    clients, dice = cluster.connect(EtcdClient, "etcd", 12), cluster.dice
    prefix = message((1, b"/registry/orders-"), (2, b"/registry/orders."))
    watches = {
        watcher: watcher.start(WATCH, message((1, prefix + message((6, number % 2)))), is_streaming=True)
        for number, watcher in enumerate(cluster.connect(EtcdClient, "etcd", 4))
    }
    for watcher, stream in watches.items():
        watcher.skip_until(stream, b"")

    def key() -> tuple[int, bytes]:
        return 1, f"/registry/{cluster.key()}".encode()

    def put() -> tuple[str, bytes]:
        return PUT, message(key(), (2, cluster.value()))

    def get() -> tuple[str, bytes]:
        return RANGE, message(key())

    def update() -> tuple[str, bytes]:
        """Creates an absent key or replaces a present one, and otherwise reads it."""
        target = key()
        compare = message((1, dice.choice([EQUAL, GREATER, GREATER])), (2, MOD_REVISION), (3, target[1]), (6, 0))
        success, failure = message((2, message(target, (2, cluster.value())))), message((1, message(target)))
        return TXN, message((1, compare), (2, success), (3, failure))

    def run(active: list[EtcdClient], depth: int, kinds: list[Callable[[], tuple[str, bytes]]]) -> None:
        for client in active:
            for _ in range(depth):
                client.start(*dice.choice(kinds)())
            client.flush()
        for client in active:
            client.finish(depth)

    for number in itertools.count():
        for kind in (put, get, update, get):
            run(clients, 3, [kind])
            run(clients, 14, [kind])
            for _ in range(6):
                run([dice.choice(clients)], 1, [kind])
        run(clients, 3, [put, get, get, update, lambda: (DELETE, message(key()))])
        client, marker = dice.choice(clients), b"/registry/orders-round-%d" % number
        client.call(RANGE, prefix + message((3, 200)))
        lease, _ = take_varint(field_of(client.call(GRANT, message((1, 5))), 2))
        header = field_of(client.call(PUT, message((1, marker), (2, b"done"), (3, lease))), 1)
        for watcher, stream in watches.items():
            watcher.skip_until(stream, marker)
        if number % 16 == 0:
            client.call(COMPACT, message((1, take_varint(field_of(header, 3))[0])))
        yield
