"""Ports on loopback, and single HTTP requests."""

from __future__ import annotations

import os
import socket
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from . import security
from .wait import TIMEOUT_S

# It ignores the proxies that the environment names.
OPENER = build_opener(ProxyHandler({}))

# The same ports and reservations as in tests/src/ports.rs.
PORTS = range(20_000, 32_000)
RESERVATION_HOST = "127.0.0.2"


def free_port() -> int:
    """A port that stays free until this process exits, also while its server restarts.

    It is below the ephemeral range, so no outgoing connection takes it. A UDP socket keeps other tests from it.
    """
    start = os.getpid() * 97
    for step in range(len(PORTS)):
        port = PORTS[(start + step) % len(PORTS)]
        with socket.socket(type=socket.SOCK_DGRAM) as reservation, socket.socket() as probe:
            try:
                reservation.bind((RESERVATION_HOST, port))
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            reservation.detach()
            return port
    raise OSError(f"no port is free in {PORTS}")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def request(
    method: str,
    url: str,
    body: bytes | None = None,
    headers: dict[str, str] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> tuple[int, bytes]:
    """Returns the response's status and body. Raises OSError if there is no response.

    Only flotilla's nodes serve HTTPS here, and they get the client's token unless the headers have another.
    """
    opener, headers = OPENER, headers or {}
    if url.startswith("https:"):
        opener = build_opener(ProxyHandler({}), HTTPSHandler(context=security.context()))
        headers = security.bearer() | headers
    try:
        with opener.open(Request(url, body, headers, method=method), timeout=timeout_s) as response:
            return response.status, response.read()
    except HTTPError as error:
        return error.code, error.read()


def fetch(method: str, url: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> bytes:
    """Returns the response's body. Raises OSError unless the status is 2xx."""
    status, content = request(method, url, body, headers)
    if status // 100 != 2:
        raise OSError(f"{method} {url} answered {status}: {content!r}")
    return content


def is_ok(url: str) -> bool:
    """Whether a GET succeeds."""
    try:
        return request("GET", url)[0] == 200
    except OSError:
        return False
