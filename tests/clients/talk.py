"""Users join one room at all nodes, by WebSocket or the line protocol. All see the same messages in order, and frames follow RFC 6455.

python talk.py CHAT-HTTP,CHAT-HTTP,… CHAT-LINES,…      each a list of host:port
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import struct
import sys

import websockets
from harness import security

HTTP = sys.argv[1].split(",")
LINES = sys.argv[2].split(",")
PEOPLE = 6
EACH = 5


async def by_socket(name: str, node: str) -> list[str]:
    """Sends five messages, and returns all messages received."""
    async with websockets.connect(f"{security.scheme('ws')}://{node}/v1/chat/socket", additional_headers=security.bearer(), proxy=None) as socket:
        await socket.send(json.dumps({"do": "hello", "nick": name}))
        assert json.loads(await socket.recv())["welcome"] == name
        await socket.send(json.dumps({"do": "join", "room": "suite", "after": 0}))
        for n in range(EACH):
            await socket.send(json.dumps({"do": "say", "room": "suite", "text": f"{name} {n}"}))
        seen = []
        while len(seen) < PEOPLE * EACH:
            reply = json.loads(await socket.recv())
            assert "error" not in reply, reply
            if reply.get("kind") == "say":
                assert reply["number"] == len(seen) + 1, f"a gap: {reply}"
                seen.append(reply["text"])
        return seen


async def by_lines(name: str, address: str) -> list[str]:
    """The same over the line protocol, as with `nc`."""
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port), ssl=security.context())
    writer.write(security.auth_line() + f"{name}\n/join suite\n".encode())
    seen: dict[int, str] = {}
    is_in = False
    while len(seen) < PEOPLE * EACH:
        line = (await reader.readline()).decode().rstrip()
        assert line and not line.startswith("!"), line
        if line.startswith("You are in suite") and not is_in:
            is_in = True
            writer.write("".join(f"{name} {n}\n" for n in range(EACH)).encode())
        if line.startswith("suite #"):
            number, text = line.removeprefix("suite #").split(" ", 1)
            seen[int(number)] = text.split("> ", 1)[1]
    writer.close()
    return [seen[number] for number in sorted(seen)]


def frame(opcode: int, payload: bytes, *, is_last: bool = True, is_masked: bool = True) -> bytes:
    """Encodes a frame (RFC 6455, section 5.2)."""
    head = bytes([(0x80 if is_last else 0) | opcode])
    mask_bit = 0x80 if is_masked else 0
    if len(payload) < 126:
        head += bytes([mask_bit | len(payload)])
    elif len(payload) < 1 << 16:
        head += bytes([mask_bit | 126]) + struct.pack(">H", len(payload))
    else:
        head += bytes([mask_bit | 127]) + struct.pack(">Q", len(payload))
    if not is_masked:
        return head + payload
    mask = os.urandom(4)
    return head + mask + bytes(byte ^ mask[at % 4] for at, byte in enumerate(payload))


async def read_frame(reader: asyncio.StreamReader) -> tuple[int, bytes]:
    """Reads the next frame's opcode and payload. Server frames are unmasked."""
    first, second = await reader.readexactly(2)
    length = second & 0x7F
    assert not second & 0x80, "a server's frame is masked"
    if length == 126:
        (length,) = struct.unpack(">H", await reader.readexactly(2))
    elif length == 127:
        (length,) = struct.unpack(">Q", await reader.readexactly(8))
    return first & 0x0F, await reader.readexactly(length)


TEXT, BINARY, CLOSE, PING, PONG, MORE = 1, 2, 8, 9, 10, 0


async def exchange(frames: bytes) -> list[tuple[int, bytes]]:
    """Sends frames, and returns the node's replies up to its first message or the end of the connection."""
    host, port = HTTP[0].split(":")
    reader, writer = await asyncio.open_connection(host, int(port), ssl=security.context())
    key = base64.b64encode(os.urandom(16)).decode()
    login = "".join(f"{name}: {value}\r\n" for name, value in security.bearer().items())
    writer.write(
        f"GET /v1/chat/socket HTTP/1.1\r\nhost: {HTTP[0]}\r\nupgrade: websocket\r\nconnection: Upgrade\r\n"
        f"{login}sec-websocket-key: {key}\r\nsec-websocket-version: 13\r\n\r\n".encode()
    )
    head = await reader.readuntil(b"\r\n\r\n")
    assert b" 101 " in head.split(b"\r\n")[0], head
    writer.write(frames)
    answers = []
    try:
        while True:
            answers.append(await asyncio.wait_for(read_frame(reader), 60))
            if answers[-1][0] in (CLOSE, TEXT, PONG):
                break
    except (asyncio.IncompleteReadError, ConnectionError):
        answers.append((-1, b""))
    writer.close()
    return answers


async def frames() -> None:
    """Checks masking, fragmentation, invalid text, closing and size limits."""
    hello = b'{"do":"hello","nick":"frames"}'
    (opcode, reply), = await exchange(frame(TEXT, hello))
    assert opcode == TEXT and json.loads(reply)["welcome"] == "frames", reply
    # A fragmented message with a ping between the fragments.
    pieces = frame(TEXT, hello[:9], is_last=False) + frame(PING, b"?") + frame(MORE, hello[9:])
    (opcode, reply), = await exchange(pieces)
    assert (opcode, reply) == (PONG, b"?"), (opcode, reply)
    ends = {
        "a frame without a mask": frame(TEXT, hello, is_masked=False),
        "text that is not UTF-8": frame(TEXT, b"\xff\xfe"),
        "a piece of nothing": frame(MORE, b"x"),
        "an opcode that is none": frame(3, b""),
        "a ping in pieces": frame(PING, b"", is_last=False),
        "a ping that is too long": frame(PING, b"x" * 126),
        "a message that is too long": frame(TEXT, b"x" * (65 << 10)),
    }
    for what, sent in ends.items():
        answers = await exchange(sent)
        assert answers[-1][0] in (CLOSE, -1), f"{what}: {answers}"
    (opcode, reply), = await exchange(frame(CLOSE, struct.pack(">H", 1000)))
    assert opcode == CLOSE and reply[:2] == struct.pack(">H", 1000), (opcode, reply)


async def main() -> None:
    await frames()
    people = [by_socket(f"socket{n}", HTTP[n % len(HTTP)]) for n in range(PEOPLE // 2)]
    people += [by_lines(f"lines{n}", LINES[n % len(LINES)]) for n in range(PEOPLE // 2)]
    seen = await asyncio.wait_for(asyncio.gather(*people), 60)
    assert all(each == seen[0] for each in seen), seen
    print(f"chat: {PEOPLE} people at {len(HTTP)} nodes have seen the same {len(seen[0])} messages")


asyncio.run(main())
