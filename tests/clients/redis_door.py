"""Skips the redis-py tests for features that this listener does not support."""

from __future__ import annotations

import pytest
from left_out import leave_out


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    leave_out(config, items, "redis.left-out")
