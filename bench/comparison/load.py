"""A minimal HTTP client and load generator. An SDK would use more processor time than the servers."""

from __future__ import annotations

import itertools
import os
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from harness import TIMEOUT_S

# Bodies are slices of this. It is random, because SeaweedFS compresses what it can.
DATA = memoryview(os.urandom(16 << 20))

T = TypeVar("T")
SomeClient = TypeVar("SomeClient", bound="Client")


class Client:
    """A connection to a port on loopback. Every error that the server reports raises OSError."""

    def __init__(self, port: int, timeout_s: float = TIMEOUT_S) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def __enter__(self: SomeClient) -> SomeClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.reader.close()
        self.socket.close()


class Connection(Client):
    """One keep-alive HTTP connection. Any status but 2xx raises OSError."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.port, self.buffer = port, memoryview(bytearray(1 << 20))

    def put(self, path: str, size: int) -> None:
        self.send("PUT", path, size)
        self.discard_response()

    def get(self, path: str, size: int) -> None:
        self.send("GET", path)
        if (received := self.discard_response()) != size:
            raise OSError(f"{path} has {received} bytes instead of {size}")

    def get_text(self, path: str) -> str:
        return self.get_bytes(path).decode()

    def get_bytes(self, path: str) -> bytes:
        self.send("GET", path)
        return b"".join(self.reader.read(length) for length in self.body_lengths())

    def post(self, path: str, headers: str, body: bytes) -> None:
        """Each of the `headers` ends in CR LF."""
        head = f"POST {path} HTTP/1.1\r\nhost: 127.0.0.1:{self.port}\r\n{headers}content-length: {len(body)}\r\n\r\n"
        self.socket.sendall(head.encode() + body)
        self.discard_response()

    def send(self, method: str, path: str, size: int = 0) -> None:
        head = f"{method} {path} HTTP/1.1\r\nhost: 127.0.0.1:{self.port}\r\ncontent-length: {size}\r\n\r\n".encode()
        first = min(size, 64 << 10)
        self.socket.sendall(head + DATA[:first])
        for offset in range(first, size, len(DATA)):
            self.socket.sendall(DATA[: min(size - offset, len(DATA))])

    def discard_response(self) -> int:
        """Returns the length of the body."""
        total = 0
        for length in self.body_lengths():
            total += length
            while length:
                if not (received := self.reader.readinto(self.buffer[:length])):
                    raise OSError(f"port {self.port} closed the connection within a body")
                length -= received
        return total

    def body_lengths(self) -> Iterator[int]:
        """Reads a response's head, and yields the length of each piece of its body, which the caller reads."""
        status, length = self.reader.readline(), 0
        is_chunked = False
        while line := self.reader.readline().strip().lower():
            is_chunked |= line == b"transfer-encoding: chunked"
            if line.startswith(b"content-length:"):
                length = int(line.partition(b":")[2])
        if not status.startswith(b"HTTP/1.1 2"):
            raise OSError(f"port {self.port} answered {status!r}: {self.reader.read(length)!r}")
        if not is_chunked:
            yield length
            return
        while length := int(self.reader.readline(), 16):
            yield length
            self.reader.readline()
        self.reader.readline()


def in_parallel(clients: int, client: Callable[[int], T]) -> list[T]:
    with ThreadPoolExecutor(clients) as pool:
        return list(pool.map(client, range(clients)))


def generate(port: int, connections: int, request: Callable[[Connection, int], None], seconds: float, count: int) -> tuple[int, float]:
    """Makes requests numbered from 0, without gaps, until `seconds` or `count` is reached. Returns their number and the time taken."""
    numbers, start = itertools.count(), time.monotonic()

    def work(_: int) -> int:
        done = 0
        with Connection(port) as connection:
            while time.monotonic() - start < seconds and (number := next(numbers)) < count:
                request(connection, number)
                done += 1
        return done

    return sum(in_parallel(connections, work)), time.monotonic() - start
