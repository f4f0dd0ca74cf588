"""Connections that use TLS and a token if the cluster requires them.

One thread keeps many requests in flight: it sends on every connection before it reads the replies.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from comparison.load import Client, Connection
from harness import TIMEOUT_S, security


class SecureClient(Client):
    """As the last base class of a benchmark's client, it gives that client TLS."""

    protocols: Sequence[str] = ()

    def __init__(self, port: int, timeout_s: float = TIMEOUT_S) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls := security.context():
            tls.set_alpn_protocols(self.protocols)
            self.socket = tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.reader = self.socket.makefile("rb")

    def read(self, length: int) -> bytes:
        if len(data := self.reader.read(length)) < length:
            raise OSError("the node closed the connection")
        return data


class HttpRequest(NamedTuple):
    method: str
    path: str
    body: bytes = b""
    # Replaces the token.
    headers: dict[str, str] | None = None


class HttpClient(Connection, SecureClient):
    def start(self, request: HttpRequest) -> None:
        headers = {"host": f"127.0.0.1:{self.port}", "user-agent": "training", "accept": "*/*"}
        headers |= security.bearer() if request.headers is None else request.headers
        if request.method != "GET":
            headers["content-length"] = str(len(request.body))
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self.socket.sendall(f"{request.method} {request.path} HTTP/1.1\r\n{lines}\r\n".encode() + request.body)

    def finish(self) -> bytes:
        return b"".join(self.read(length) for length in self.body_lengths())

    def call(self, request: HttpRequest) -> bytes:
        self.start(request)
        return self.finish()


def post(path: str, content_type: str, body: bytes, headers: dict[str, str] | None = None) -> HttpRequest:
    return HttpRequest("POST", path, body, {"content-type": content_type, **security.bearer(), **(headers or {})})


def call_all(clients: Sequence[HttpClient], requests: Iterable[HttpRequest]) -> list[bytes]:
    """Each client has one request in flight at a time."""
    waiting, bodies = list(requests), []
    for first in range(0, len(waiting), len(clients)):
        batch = waiting[first : first + len(clients)]
        for client, request in zip(clients, batch, strict=False):
            client.start(request)
        bodies += [client.finish() for client in clients[: len(batch)]]
    return bodies
