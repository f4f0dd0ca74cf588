"""Load on examples/shop. It records what the shop has acknowledged, and how long each client library has paused."""

import json
import re
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from http.cookies import SimpleCookie
from pathlib import Path
from threading import Event
from uuid import uuid4

DOMAIN = "shop.example.com"
NODES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
# A fault lasts until all clients have resumed, so one that waits for a dead connection reaches this limit.
HANG_S = 45
THINK_TIME_S = 0.5
# After this time a browser tries the next address (RFC 8305). The kernel accepts connections, however busy the node is.
CONNECT_TIMEOUT_S = 0.25


def connect_tls(host: str, timeout_s: float) -> ssl.SSLSocket:
    context = ssl.create_default_context(cafile="/run/pebble/root.pem")
    connection = socket.create_connection((host, 443), CONNECT_TIMEOUT_S)
    connection.settimeout(timeout_s)
    return context.wrap_socket(connection, server_hostname=DOMAIN)


class Browser:
    """Keeps cookies and a connection. After a failure it connects to the next host."""

    def __init__(self, hosts: list[str], uses_balancer: bool = True, timeout_s: float = 2 * HANG_S) -> None:
        self.hosts = hosts
        self.uses_balancer = uses_balancer
        self.timeout_s = timeout_s
        self.timeouts_in_a_row = 0
        self.connection = HTTPConnection(DOMAIN)
        self.cookies = SimpleCookie({"csrftoken": uuid4().hex})

    def get(self, path: str) -> bytes:
        return self.send("GET", path, None, 200)[1]

    def post(self, path: str, name: str = "button", value: str = "") -> str:
        """Submits a form of one field, and returns the target of the redirect."""
        filename = '; filename="raft.jpg"' if name == "photo" else ""
        form = f'--part\r\nContent-Disposition: form-data; name="{name}"{filename}\r\n\r\n{value}\r\n--part--\r\n'
        return self.send("POST", path, form.encode(), 302)[0]

    def send(self, method: str, path: str, body: bytes | None, status: int) -> tuple[str, bytes]:
        headers = {
            "Content-Type": "multipart/form-data; boundary=part",
            "Cookie": "; ".join(f"{name}={cookie.value}" for name, cookie in self.cookies.items()),
            "Referer": f"https://{DOMAIN}/",
            "X-CSRFToken": self.cookies["csrftoken"].value,
        }
        try:
            # The timeout grows, so that a busy machine still makes progress.
            self.connect(self.timeout_s * max(1, self.timeouts_in_a_row))
            self.connection.request(method, path, body, headers)
            response = self.connection.getresponse()
            content = response.read()
            if response.status != status:
                raise HTTPException(f"{method} {path} at {self.hosts[0]}: {response.status} {content[:200]!r}")
        except (OSError, HTTPException) as error:
            self.timeouts_in_a_row += isinstance(error, TimeoutError)
            self.connection.close()
            self.hosts = self.hosts[1:] + self.hosts[:1]
            raise
        for cookie in response.headers.get_all("Set-Cookie", []):
            self.cookies.load(cookie)
        return response.getheader("Location", ""), content

    def connect(self, timeout_s: float) -> None:
        if self.connection.sock is not None:
            self.connection.sock.settimeout(timeout_s)
        elif self.uses_balancer:
            self.connection.sock = connect_tls(self.hosts[0], timeout_s)
        else:
            self.connection.sock = socket.create_connection((self.hosts[0], 8000), timeout_s)


@dataclass
class PurchaseLedger:
    """A shopper's actions, and what the shop has acknowledged."""

    orders: list[str] = field(default_factory=list)
    photos: dict[str, str] = field(default_factory=dict)
    reviews: list[str] = field(default_factory=list)

    def fill_cart(self, browser: Browser) -> None:
        browser.post("/cart", "product", "rope")

    def order(self, browser: Browser) -> None:
        self.fill_cart(browser)
        self.orders.append(browser.post("/orders").removeprefix("/orders/"))

    def upload(self, browser: Browser) -> None:
        photo = uuid4().hex * 1024
        self.photos[browser.post("/photos", "photo", photo)] = photo

    def review(self, browser: Browser) -> None:
        text = uuid4().hex
        browser.post("/reviews", "text", text)
        self.reviews.append(text)


def has_receipt(browser: Browser, order_id: str) -> bool:
    return "rope" in json.loads(browser.get(f"/orders/{order_id}")).get("receipt", "")


@dataclass
class ClientTimeline:
    """When each operation of one client began and succeeded, including its retries."""

    name: str
    # The shop's machines without whose programs this client may pause.
    machines: list[str]
    operations: list[tuple[float, float]] = field(default_factory=list)
    last_error: str = "no error"

    def has_resumed(self, since: float) -> bool:
        return sum(began > since for began, _ in self.operations) >= 2

    def longest_pause(self, since: float) -> tuple[float, float]:
        """Returns its length and its start."""
        return max((ended - began, began) for began, ended in self.operations if ended > since)

    def repeat(self, action: Callable[[Browser], None], browser: Browser, stop: Event) -> None:
        while not stop.wait(THINK_TIME_S):
            began = time.monotonic()
            browser.timeouts_in_a_row = 0
            self.last_error = "no error"
            while not stop.is_set():
                try:
                    action(browser)
                    self.operations.append((began, time.monotonic()))
                    break
                except (OSError, HTTPException) as error:
                    self.last_error = repr(error)
                    stop.wait(0.2)

    def follow(self, logs: list[Path], pattern: str, stop: Event) -> None:
        """Observes a background program: an operation lasts from one matching line of the logs to the next."""
        began, count = time.monotonic(), 0
        while not stop.wait(0.1):
            previous, count = count, sum(len(re.findall(pattern, log.read_text())) for log in logs)
            if count > previous:
                self.operations.append((began, time.monotonic()))
                began = time.monotonic()
