"""Skips the redis-py tests for features that this listener does not support."""

from __future__ import annotations

import pytest
from left_out import leave_out, repeat_timed


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    leave_out(config, items, "redis.left-out")
    locks = ["test_extend_lock_float", "_blocking_timeout", "_not_raise_on_release_lock*"]
    repeat_timed(items, [*locks, "test_getex", "test_set_px_timedelta", "test_psetex*", "test_xpending_range_idle"])
