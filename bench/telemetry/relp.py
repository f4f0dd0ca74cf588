"""A RELP client that keeps as many lines unacknowledged as rsyslog's omrelp does."""

from __future__ import annotations

import itertools
import socket
import time

from harness import TIMEOUT_S

WINDOW = 128
OFFER = b"relp_version=0\nrelp_software=bench\ncommands=syslog"
# The transaction number of the first line; the `open` command has 1.
FIRST = 2


class RelpSender:
    """The frames of one connection."""

    def __init__(self, lines: list[bytes]) -> None:
        frames = [b"%d syslog %d %b\n" % (number, len(line), line) for number, line in enumerate(lines, FIRST)]
        self.frames = memoryview(b"".join(frames))
        self.offsets = [0, *itertools.accumulate(map(len, frames))]

    def send(self, port: int, seconds: float) -> int:
        """Sends until `seconds` have passed or the lines end. Returns their number, once all are acknowledged."""
        with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as connection, connection.makefile("rb") as reader:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(b"1 open %d %b\n" % (len(OFFER), OFFER))
            _number, _command, length, status = reader.readline().split(b" ", 3)
            reader.read(int(length) + 1 - len(status))
            end, sent, acknowledged, replies = time.monotonic() + seconds, 0, 0, bytearray()
            while True:
                # Refilling half a window at a time saves the client a system call for each reply.
                if time.monotonic() < end and sent - acknowledged <= WINDOW // 2:
                    goal = min(acknowledged + WINDOW, len(self.offsets) - 1)
                    connection.sendall(self.frames[self.offsets[sent] : self.offsets[goal]])
                    sent = goal
                if acknowledged == sent:
                    break
                # rsyslog's replies would otherwise wait 40 ms for a delayed ACK.
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
                if not (received := reader.read1(1 << 16)):
                    raise OSError(f"port {port} closed the connection after {bytes(replies[-200:])!r}")
                acknowledged += received.count(b"\n")
                replies += received
        if replies.count(b" 200 OK\n") != sent:
            raise OSError(f"port {port} refused lines: {bytes(replies[-200:])!r}")
        return sent
