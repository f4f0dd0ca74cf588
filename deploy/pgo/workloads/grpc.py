"""A gRPC client with just enough HTTP/2. It decodes no headers: a call that ends without a message has failed."""

from __future__ import annotations

import struct

from telemetry.samples import varint

from .clients import SecureClient

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE = 4
DEFAULT_WINDOW_BYTES, WINDOW_BYTES = 65_535, 1 << 30
FRAME_BYTES_MAX = 16_384
# HPACK: the static table's `:method: POST`, `:scheme: http`, and its length.
METHOD_POST, SCHEME_HTTP, STATIC_ENTRIES = b"\x83", b"\x86", 61


class GrpcClient(SecureClient):
    """All its distinct headers must fit HPACK's table of 4 KiB, and each request one frame."""

    protocols = ("h2",)

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.headers = [(":authority", f"127.0.0.1:{port}"), ("content-type", "application/grpc"), ("te", "trailers")]
        self.table: list[tuple[str, str]] = []
        self.output = bytearray(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.next_stream, self.send_window, self.received_bytes = 1, DEFAULT_WINDOW_BYTES, 0
        # What each open call has received, and the responses of calls that have ended.
        self.open: dict[int, bytearray] = {}
        self.responses: list[bytes] = []
        self.queue_frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
        self.queue_frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))

    def start(self, method: str, message: bytes, is_streaming: bool = False) -> int:
        """Queues a call, and returns its stream."""
        stream, self.next_stream = self.next_stream, self.next_stream + 2
        self.open[stream] = bytearray()
        block = b"".join(map(self.encode_header, [(":path", method), *self.headers]))
        self.queue_frame(HEADERS, END_HEADERS, stream, METHOD_POST + SCHEME_HTTP + block)
        payload = struct.pack(">BI", 0, len(message)) + message
        while self.send_window < len(payload):
            self.read_frame()
        self.send_window -= len(payload)
        self.queue_frame(DATA, 0 if is_streaming else END_STREAM, stream, payload)
        return stream

    def finish(self, count: int) -> list[bytes]:
        """Waits until this many calls have ended, and returns their responses in that order."""
        while len(self.responses) < count:
            self.read_frame()
        responses, self.responses = self.responses, []
        return responses

    def call(self, method: str, message: bytes) -> bytes:
        self.start(method, message)
        return self.finish(1)[0]

    def skip_until(self, stream: int, text: bytes) -> None:
        """Discards what a streaming call receives, until that includes the text."""
        while not (self.open[stream] and text in self.open[stream]):
            self.read_frame()
        self.open[stream].clear()

    def flush(self) -> None:
        if self.output:
            self.socket.sendall(self.output)
            self.output.clear()

    def encode_header(self, header: tuple[str, str]) -> bytes:
        """Like stock clients, it sends a header once and then its index."""
        if header in self.table:
            return hpack_integer(0x80, STATIC_ENTRIES + 1 + self.table.index(header))
        self.table.insert(0, header)
        return b"\x40" + b"".join(hpack_integer(0, len(text)) + text.encode() for text in header)

    def queue_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        assert len(payload) <= FRAME_BYTES_MAX
        self.output += struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload

    def read_frame(self) -> None:
        self.flush()
        head, flags, stream = struct.unpack(">IBI", self.read(9))
        kind, payload = head & 0xFF, self.read(head >> 8)
        if kind == DATA:
            self.open[stream] += payload
            self.received_bytes += len(payload)
            if self.received_bytes > WINDOW_BYTES // 2:
                self.queue_frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", self.received_bytes))
                self.received_bytes = 0
        elif kind == HEADERS and flags & END_STREAM:
            if not (response := self.open.pop(stream)):
                raise OSError(f"a gRPC call failed; its trailers in HPACK are {payload.hex()}")
            self.responses.append(bytes(response[5:]))
        elif kind in (SETTINGS, PING) and not flags & ACK:
            self.queue_frame(kind, ACK, 0, payload if kind == PING else b"")
        elif kind == WINDOW_UPDATE and stream == 0:
            self.send_window += int.from_bytes(payload, "big")
        elif kind == GOAWAY or (kind == RST_STREAM and stream in self.open):
            raise OSError(f"the node sent the HTTP/2 frame {kind} with {payload!r}")


def hpack_integer(first_bit: int, number: int) -> bytes:
    """With a prefix of seven bits."""
    return bytes([first_bit | number]) if number < 127 else bytes([first_bit | 127]) + varint(number - 127)
