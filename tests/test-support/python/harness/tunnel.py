"""Adds TLS for clients that have none. tests/README.md lists each use with its reason."""

from __future__ import annotations

import asyncio
import socket
import threading
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress

from . import security


def tls_tunnel(port: int, listen_port: int = 0) -> int:
    """Returns a port for plaintext that leads to `port` until this process ends; without TLS, `port` itself."""
    if not (tls := security.context()):
        return port
    listener = socket.create_server(("127.0.0.1", listen_port))
    # Accepted connections inherit it.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    async def carry(from_client: StreamReader, to_client: StreamWriter) -> None:
        with suppress(OSError), closing(to_client):
            from_node, to_node = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
            await asyncio.gather(copy_stream(from_client, to_node), copy_stream(from_node, to_client))

    async def serve() -> None:
        await (await asyncio.start_server(carry, sock=listener)).serve_forever()

    threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
    return int(listener.getsockname()[1])


async def copy_stream(
    source: StreamReader, target: StreamWriter, hold: Callable[[], Awaitable[None]] | None = None
) -> None:
    """Awaits `hold` before each piece, and closes the target at the end."""
    with suppress(OSError), closing(target):
        while data := await source.read(1 << 16):
            if hold:
                await hold()
            target.write(data)
            await target.drain()
