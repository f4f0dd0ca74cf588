"""Timing that the logs and the metrics part share."""

from __future__ import annotations

import statistics
import sys
from collections.abc import Callable

from comparison.cluster import MIB, Cluster
from comparison.load import Connection
from comparison.rounds import Readings, timed
from storage import evict_from_page_cache

REPEATS = 5
# Short, because the wait for the last item counts towards a rate.
POLL_S = 0.02


def require(is_true: bool, problem: str) -> None:
    if not is_true:
        sys.exit(problem)


def send_stream(port: int, stream: bytes) -> None:
    with Connection(port) as connection:
        for start in range(0, len(stream), MIB):
            connection.socket.sendall(memoryview(stream)[start : start + MIB])


def measure_query(cluster: Cluster, name: str, query: Callable[[], object], wait_until_ready: Callable[[], None]) -> Readings:
    """A cold query finds nothing in the servers' own caches or in the page cache."""
    cluster.restart()
    wait_until_ready()
    evict_from_page_cache(cluster.folder)
    cold_s, *warm_s = (timed(query) for _ in range(1 + REPEATS))
    return {f"{name}, cold, ms": cold_s * 1e3, f"{name}, warm, ms": statistics.median(warm_s) * 1e3}
