"""Three nodes with Redis listeners beside one Redis, all on loopback."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import Cluster, Process, fetch, is_listening

PORTS, REDIS = {"http": 7501, "peer": 7511, "redis": 7521}, 7531
SYNC_EACH_WRITE = ("--appendonly", "yes", "--appendfsync", "always")


@contextmanager
def running(flotilla: Path, parent: Path | None, *redis_options: str) -> Iterator[tuple[Cluster, Process]]:
    """Three nodes with Redis listeners, and one Redis."""
    with Cluster(flotilla, PORTS, parent=parent) as cluster:
        redis = cluster.start("redis-server", "--port", str(REDIS), "--bind", "127.0.0.1", "--save", "", *redis_options)
        cluster.start_nodes([f"worker_threads={max(1, (os.cpu_count() or 1) // len(cluster.ids))}"])
        ports = [REDIS, *(cluster.port_of("redis", node) for node in cluster.ids)]
        cluster.wait_until("all listen", lambda: all(map(is_listening, ports)))
        yield cluster, redis


def leader_port(cluster: Cluster) -> int:
    """The Redis port of the data group's leader; requests to it save a hop."""
    groups = json.loads(fetch("GET", cluster.url("/v1/cluster")))["groups"]
    return cluster.port_of("redis", int(groups[0]["leader"]))
