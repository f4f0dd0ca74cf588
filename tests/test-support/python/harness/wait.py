"""Waits for conditions."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

# Only ends a hung run: a busy machine is several times slower than an idle one.
TIMEOUT_S = 120

T = TypeVar("T")


def wait_for(
    what: str | Callable[[], str],
    attempt: Callable[[], T | None],
    timeout_s: float = TIMEOUT_S,
    interval_s: float = 0.05,
) -> T:
    """Repeats `attempt` until it returns something true. A function for `what` can describe the state at the end."""
    deadline = time.monotonic() + timeout_s
    while not (result := attempt()):
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for: {what() if callable(what) else what}")
        time.sleep(interval_s)
    return result


def retry(attempt: Callable[[], T], expected: type[Exception] = OSError) -> T:
    """Repeats `attempt` while it raises the expected error. After the timeout, the last error propagates."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return attempt()
        except expected:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)
