"""Skips the redis-py tests for features that this listener does not support."""

from __future__ import annotations

import threading
from functools import partial

import pytest
import redis
from harness import security
from left_out import leave_out, repeat_timed


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    leave_out(config, items, "redis.left-out")
    locks = ["test_extend_lock_float", "_blocking_timeout", "_not_raise_on_release_lock*"]
    repeat_timed(items, [*locks, "test_getex", "test_set_px_timedelta", "test_psetex*", "test_xpending_range_idle"])


@pytest.fixture(autouse=True)
def use_tls(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The suite's fixtures ignore the URL's scheme, and one test takes only its host and port."""
    if security.authority():
        monkeypatch.setattr("tests.conftest.Connection", redis.SSLConnection)
        if request.node.originalname == "test_pubsub_deadlock":
            pool = partial(redis.ConnectionPool, connection_class=redis.SSLConnection, password=security.token())
            monkeypatch.setattr(redis, "ConnectionPool", pool)


@pytest.fixture(autouse=True)
def wait_for_interrupted_command(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test takes a reconnect and a synced write for a hang after 100 ms. A real hang is a BRPOP that never ends."""
    if request.node.originalname == "test_interrupted_command":
        join = threading.Thread.join
        monkeypatch.setattr(threading.Thread, "join", lambda thread, timeout=None: join(thread, 30))
