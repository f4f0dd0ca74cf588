"""ZooKeeper's protocol: creations, reads, writes, listings and watches, alone and in pipelines."""

from __future__ import annotations

import itertools
import struct

from harness import security
from zookeeper_pipelines import EVENT_XID, OPEN_ACL, Session, integer, read, sized

from .clients import SecureClient
from .cluster import Rounds, TrainingCluster

CREATE, DELETE, EXISTS, GET_DATA, SET_DATA, GET_CHILDREN, AUTH = 1, 2, 3, 4, 5, 8, 100
AUTH_XID, ANY_VERSION = -4, -1


class ZooKeeperClient(Session, SecureClient):
    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.xids = itertools.count(1)
        if token := security.token():
            login = integer(AUTH) + integer(0) + sized(b"token") + sized(token.encode())
            self.socket.sendall(sized(integer(AUTH_XID) + login))
            self.skip_replies(1)

    def send(self, requests: list[bytes]) -> None:
        self.socket.sendall(b"".join(sized(integer(next(self.xids)) + request) for request in requests))

    def skip_replies(self, count: int) -> None:
        while count:
            xid, _, error = struct.unpack_from(">iqi", self.read_frame())
            if error:
                raise OSError(f"the ZooKeeper port answered with the error {error}")
            count -= xid != EVENT_XID


def run(requests: dict[ZooKeeperClient, list[bytes]]) -> None:
    for client, pipeline in requests.items():
        client.send(pipeline)
    for client, pipeline in requests.items():
        client.skip_replies(len(pipeline))


def mixed_requests(cluster: TrainingCluster) -> Rounds:
    """Each client has its own znodes, because it may not yet see what the others have created."""
    clients = cluster.connect(ZooKeeperClient, "zookeeper", 18)
    parents = {client: b"/application-%d" % number for number, client in enumerate(clients)}

    def create(path: bytes) -> bytes:
        return integer(CREATE) + sized(path) + sized(cluster.value()) + OPEN_ACL + integer(0)

    def set_data(path: bytes) -> bytes:
        return integer(SET_DATA) + sized(path) + sized(cluster.value()) + integer(ANY_VERSION)

    def get_data(path: bytes) -> bytes:
        return read(GET_DATA, path)[0]

    def delete(path: bytes) -> bytes:
        return integer(DELETE) + sized(path) + integer(ANY_VERSION)

    run({client: [create(parent)] for client, parent in parents.items()})
    for number in itertools.count():
        paths = {client: [b"%b/task-%d-%d" % (parents[client], number, n) for n in range(5)] for client in clients}
        for request in (create, set_data, get_data, get_data):
            run({client: list(map(request, own)) for client, own in paths.items()})
        for request in (set_data, get_data, get_data):
            run({client: [request(own[0])] for client, own in paths.items()})
        client = cluster.dice.choice(clients)
        for path in paths[client]:
            run({client: [set_data(path)]})
            run({client: [get_data(path)]})
            run({client: [read(EXISTS, path, watch=True)[0], set_data(path), get_data(path)]})
        run({client: [read(GET_CHILDREN, parents[client])[0]]})
        run({client: list(map(delete, own[2:])) for client, own in paths.items()})
        yield
