"""The shop against real services, without mocks."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path

import shop.wsgi
from django.test import Client
from shop import orders
from shop.database import redis

WORKER = ["celery", "--app", "shop.jobs", "worker", "--pool", "solo"]


@contextmanager
def running(*command: str) -> Iterator[None]:
    with subprocess.Popen([sys.executable, "-m", *command], cwd=Path(shop.wsgi.__file__).parents[1]) as process:
        try:
            yield
        finally:
            process.terminate()


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def test_each_visitor_has_a_cart() -> None:
    assert b"In your cart: rope." in Client().post("/cart", {"product": "rope"}, follow=True).content
    assert Client().post("/orders").status_code == 400


def test_an_order_gets_a_receipt() -> None:
    visitor = Client()
    visitor.post("/cart", {"product": "rope"})
    visitor.post("/cart", {"product": "paddle"})
    order = visitor.post("/orders")["Location"]
    with running(*WORKER):
        wait_until(lambda: "receipt" in visitor.get(order).json())
    assert visitor.get(order).json()["receipt"] == "Thank you for buying rope, paddle for $48."


def test_the_sweep_finds_an_overdue_order() -> None:
    redis.zadd("pending", {orders.create(["compass"]): time.time() - 60})
    assert Client().post("/sweep").json() == {"queued": 1}


def test_a_photo_comes_back() -> None:
    assert Client().post("/photos", {"photo": BytesIO(b"a raft")}, follow=True).content == b"a raft"
    assert Client().get("/photos/absent").status_code == 404


def test_a_review_is_published() -> None:
    Client().post("/reviews", {"text": "It floats."})
    with running("shop.reviews"):
        wait_until(lambda: b"It floats." in Client().get("/").content)
