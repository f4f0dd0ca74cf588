"""Adds TLS for clients that have none. docs/internals/testing/stock-clients.md lists each use with its reason."""

from __future__ import annotations

import asyncio
import socket
import threading
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

from . import security

StreamPair = tuple[StreamReader, StreamWriter]


def tls_tunnel(port: int, listen_port: int = 0) -> int:
    """Returns a port for plaintext that leads to `port` until this process ends; without TLS, `port` itself."""
    if not (tls := security.context()):
        return port
    listener = socket.create_server(("127.0.0.1", listen_port))
    # Accepted connections inherit it.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    async def carry(from_client: StreamReader, to_client: StreamWriter) -> None:
        with suppress(OSError), closing(to_client):
            await copy_both_ways((from_client, to_client), await asyncio.open_connection("127.0.0.1", port, ssl=tls))

    async def serve() -> None:
        await (await asyncio.start_server(carry, sock=listener)).serve_forever()

    threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
    return int(listener.getsockname()[1])


async def copy_both_ways(one: StreamPair, other: StreamPair, hold: Callable[[], Awaitable[None]] | None = None) -> None:
    """Awaits `hold` before each piece. The end of one direction closes both, because asyncio's TLS has no half-close."""

    async def copy(source: StreamReader, target: StreamWriter) -> None:
        with suppress(OSError), closing(target):
            while data := await source.read(1 << 16):
                if hold:
                    await hold()
                target.write(data)
                await target.drain()

    tasks = [asyncio.create_task(copy(one[0], other[1])), asyncio.create_task(copy(other[0], one[1]))]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
