"""Lists of a suite's tests that are left out or must fail, each with its reason; all others must pass."""

from __future__ import annotations

from fnmatch import fnmatch
from pathlib import Path

import pytest


def leave_out(config: pytest.Config, items: list[pytest.Item], name: str) -> None:
    """Deselects the tests that `name` lists, as `file::Class::test` or a prefix ending in `*`. Each entry must match a test."""
    path = Path(__file__).with_name(name)
    lines = [line for line in path.read_text(encoding="utf-8").splitlines() if line and not line.startswith("#")]
    named = {line.split()[0]: 0 for line in lines}
    left_out = []
    for item in items:
        own = item.nodeid.rsplit("/", 1)[-1].split("[")[0]
        found = next((each for each in named if own == each or (each.endswith("*") and own.startswith(each[:-1]))), None)
        if found is not None:
            named[found] += 1
            left_out.append(item)
    unmatched = [each for each, count in named.items() if count == 0]
    if unmatched:
        raise pytest.UsageError(f"{name} names tests that are not there: {', '.join(unmatched)}")
    items[:] = [item for item in items if item not in left_out]
    config.hook.pytest_deselected(items=left_out)


def expect_failures(items: list[pytest.Item], name: str) -> None:
    """Marks the tests that `name` lists, as `file::test`, so that they must fail. Each entry must match a test."""
    by_name = {item.nodeid.rsplit("/", 1)[-1]: item for item in items}
    for line in Path(__file__).with_name(name).read_text(encoding="utf-8").splitlines():
        if line and not line.startswith("#"):
            test, reason = line.split(maxsplit=1)
            if test not in by_name:
                raise pytest.UsageError(f"{name} names a test that does not run: {test}")
            by_name[test].add_marker(pytest.mark.xfail(reason=reason, strict=True))


def repeat_timed(items: list[pytest.Item], patterns: list[str]) -> None:
    """Gives further attempts to tests that allow the server a second or less. A wrong result fails them all."""
    for pattern in patterns:
        timed = [item for item in items if fnmatch(item.nodeid.split("[")[0], f"*{pattern}")]
        if not timed:
            raise pytest.UsageError(f"no test matches {pattern}")
        for item in timed:
            item.add_marker(pytest.mark.flaky(reruns=4, reruns_delay=2))
