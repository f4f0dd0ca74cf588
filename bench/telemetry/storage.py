"""What a system's files take on disk, and their eviction from the page cache."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

from comparison.cluster import MIB, NODES, Cluster, disk_bytes, files_below
from comparison.rounds import Readings

QUIET_S = 3
# flotilla seals its journal after minutes, or when it has this many entries. So many tiny appends move all earlier data into chunk files.
APPENDS_PER_SEAL = 900


def settled_bytes(folders: list[Path]) -> int:
    """The size of the folders, once it has not changed for QUIET_S."""
    size, since = -1, 0.0
    while size < 0 or time.monotonic() - since < QUIET_S:
        if (current := sum(map(disk_bytes, folders))) != size:
            size, since = current, time.monotonic()
        time.sleep(0.1)
    return size


def evict_from_page_cache(folder: Path) -> None:
    for path in files_below(folder):
        with suppress(FileNotFoundError), open(path, "rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def single_copy_sizes(folder: Path, item: str, items: int) -> Readings:
    size = settled_bytes([folder]) / items
    return {f"bytes per {item}, one replica": size, f"bytes per {item}, all replicas": size}


def flotilla_sizes(cluster: Cluster, item: str, items: int) -> Readings:
    """The Raft log and the key/value store are listed apart, because they do not grow with the retained data."""
    nodes = [cluster.data_folder(node) for node in cluster.ids]
    chunks = settled_bytes([node / "chunks" for node in nodes])
    return {
        f"bytes per {item}, one replica": chunks / NODES / items,
        f"bytes per {item}, all replicas": chunks / items,
        "MiB of Raft logs and keys, one replica": (sum(map(disk_bytes, nodes)) - chunks) / NODES / MIB,
    }
