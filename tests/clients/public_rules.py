"""Imports public collections of rules into one node, and checks that it evaluates all of them in time.

KUBE_PROMETHEUS=CHECKOUT AWESOME_PROMETHEUS_ALERTS=CHECKOUT python public_rules.py FLOTILLA

The variables name checkouts of prometheus-operator/kube-prometheus and samber/awesome-prometheus-alerts. A collection without one is
skipped. Every metric that the rules name gets series, so that many alerts fire and expand their templates. They have no receiver.
"""

from __future__ import annotations

import json
import os
import re
import sys
import time
from pathlib import Path
from typing import Any

from harness import Cluster, fetch, free_port, wait_for

FOLDERS = {"KUBE_PROMETHEUS": "manifests", "AWESOME_PROMETHEUS_ALERTS": "dist/rules"}
HOSTS = 5
NEVER = "0001-01-01T00:00:00Z"


def find_folders() -> list[str]:
    for variable in FOLDERS.keys() - {name for name, value in os.environ.items() if value}:
        print(f"public-rules: skipped one collection, because {variable} names no checkout")
    return [str(Path(os.environ[name]) / folder) for name, folder in FOLDERS.items() if os.environ.get(name)]


def read_groups(cluster: Cluster) -> list[Any]:
    return json.loads(fetch("GET", cluster.url("/v1/metrics/api/v1/rules")))["data"]["groups"]


def add_series(cluster: Cluster, groups: list[Any]) -> int:
    """Any word with an underscore passes for a metric."""
    rules = [rule for group in groups for rule in group["rules"]]
    words = {word for rule in rules for word in re.findall(r"(?<![\w:])[a-zA-Z]\w*_\w+(?![\w:])", rule["query"])}
    names, now_ms = words - {rule["name"] for rule in rules}, time.time_ns() // 1_000_000
    for age in range(8, -1, -1):
        time_ms = now_ms - 15_000 * age
        lines = (
            f'{name}{{instance="{host}"}} {host * (99 - age)} {time_ms}\n' for name in names for host in range(HOSTS)
        )
        fetch("POST", cluster.url("/v1/metrics/import"), "".join(lines).encode())
    return len(names) * HOSTS


def await_round(cluster: Cluster, groups: list[Any]) -> list[Any]:
    """Waits until every group has been evaluated again."""

    def attempt() -> list[Any] | None:
        now = read_groups(cluster)
        pairs = zip(now, groups, strict=True)
        return now if all(new["lastEvaluation"] not in (old["lastEvaluation"], NEVER) for new, old in pairs) else None

    return wait_for("every group is evaluated", attempt, timeout_s=400, interval_s=10)


def main() -> None:
    if not (folders := find_folders()):
        return
    with Cluster(sys.argv[1], {"http": free_port(), "peer": free_port()}, size=1) as cluster:
        cluster.start_test_nodes()
        cluster.log_in("metrics")
        files = cluster.command("metrics", "import", "--strict", *folders).count("created")
        assert cluster.command("metrics", "import", *folders) == "", "the second import has changed something"
        series = add_series(cluster, read_groups(cluster))
        groups = await_round(cluster, read_groups(cluster))
        began, cpu_before = time.monotonic(), cluster.cpu_seconds()
        groups = await_round(cluster, groups)
        load = (cluster.cpu_seconds() - cpu_before) / (time.monotonic() - began)

        rules = [rule for group in groups for rule in group["rules"]]
        alerts = [alert for rule in rules for alert in rule.get("alerts", [])]
        # The made-up series lack the labels that tell real ones apart, which Prometheus would refuse too.
        errors = [(rule["name"], rule.get("lastError")) for rule in rules if rule["health"] != "ok"]
        assert all(re.search("duplicate|multiple matches|same label", str(why)) for _, why in errors), errors
        assert alerts and "error expanding template" not in json.dumps(alerts)
        seconds = [group["evaluationTime"] for group in groups]
        print(
            f"public-rules: {files} files, {len(groups)} groups, {len(rules)} rules, {series} series, {len(alerts)} alerts"
        )
        print(f"public-rules: {len(errors)} rules find the series ambiguous")
        print(
            f"public-rules: a round of all took {sum(seconds):.1f} s, at most {max(seconds):.1f} s a group, {load:.0%} of a core"
        )


if __name__ == "__main__":
    main()
