#!/usr/bin/env python3
"""Times the console's pages on three nodes with a thousand each of services, schedules, topics and buckets.

It prints the first and the median response time of each page, and exits with 1 if a median exceeds 0.3 s.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median

import harness
from comparison.records import emit, exit_code

ROUNDS = 5
SECONDS_MAX = 0.3
LISTS = ["/registry", "/schedule", "/topics", "/files"]
OTHER_PAGES = ["/", "/keys", "/topics/pubsub", "/search?q=item-999"]


def create_items(cluster: harness.Cluster, name: str) -> None:
    requests: list[tuple[str, str, object]] = [
        ("PUT", f"/v1/registry/{name}/a", {"address": "127.0.0.1", "port": 1, "ttl_ms": 0}),
        ("PUT", f"/v1/schedule/{name}", {"when": {"cron": "@yearly"}, "do": {"message": {"topic": "ticks"}}}),
        ("POST", "/v1/topics", {"name": name}),
        ("POST", "/v1/files", {"name": name}),
    ]
    for method, path, body in requests:
        harness.fetch(method, cluster.url(path), json.dumps(body).encode(), {"content-type": "application/json"})


def load_seconds(cluster: harness.Cluster, path: str) -> float:
    began = time.monotonic()
    page = harness.fetch("GET", cluster.url(path))
    if path in LISTS and b'rel="next"' not in page:
        raise RuntimeError(f"{path} has no link to its next page")
    return time.monotonic() - began


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--port", type=int, default=17500, help="the first of six ports")
    options = parser.parse_args()
    with harness.Cluster(options.binary, {"http": options.port, "peer": options.port + 3}) as cluster:
        cluster.start_nodes()
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(partial(create_items, cluster), (f"item-{number}" for number in range(options.count))))
        medians = []
        for path in LISTS + OTHER_PAGES:
            times = [load_seconds(cluster, path) for _ in range(ROUNDS)]
            medians.append(median(times))
            emit(path=path, first_ms=times[0] * 1e3, median_ms=medians[-1] * 1e3)
            print(f"{path}: first {times[0]:.3f} s, median {medians[-1]:.3f} s")
    return exit_code(max(medians) <= SECONDS_MAX)


if __name__ == "__main__":
    sys.exit(main())
