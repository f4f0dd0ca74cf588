"""The key/value store: flotilla's own client, plain HTTP, and recovery."""

from __future__ import annotations

import json
import math
import re

from .clients import HttpClient, HttpRequest, call_all, post
from .cluster import Rounds, TrainingCluster

# The workloads of `flotilla bench load`, with operations in flight, value bytes, keys and distribution.
LOADS = [
    ("put,get", "1", 90, 2000, "uniform"),
    ("put,get", "40", 700, 25_000, "zipfian"),
    ("put,get", "600", 120, 25_000, "uniform"),
    ("mixed-50,compare-and-set,append,batch,scan", "12", 40, 4000, "uniform"),
]
LARGE_VALUE_BYTES, LARGE_WRITES_BYTES_MAX = 900_000, 2 << 30


def own_client(cluster: TrainingCluster) -> Rounds:
    """The commands are instrumented too, so this also trains the client."""

    def seconds(at_full_scale: int) -> str:
        return f"--seconds={math.ceil(at_full_scale * cluster.scale)}"

    for workloads, in_flight, value_bytes, keys, distribution in LOADS:
        flags = [f"--workloads={workloads}", f"--in-flight={in_flight}", f"--value-bytes={value_bytes}"]
        flags += [f"--keys={max(700, int(keys * min(1, cluster.scale)))}", f"--distribution={distribution}"]
        cluster.command("bench", "load", *flags, seconds(3 if workloads == "put,get" else 1))
    cluster.command("bench", "agree", f"--count={10 + int(200 * cluster.scale)}", "--callers=24", seconds(2))
    cluster.command("bench", "watch", "--watchers=30", "--rate=120", seconds(2))
    yield


def plain_http(cluster: TrainingCluster) -> Rounds:
    clients = cluster.connect(HttpClient, "http", 45)

    def post_json(path: str, body: object) -> HttpRequest:
        return post(path, "application/json", json.dumps(body).encode())

    def puts(keys: list[str]) -> list[dict[str, str]]:
        return [{"op": "put", "key": key, "value": cluster.value().decode()} for key in keys]

    while True:
        token = json.loads(clients[0].call(HttpRequest("GET", "/v1/watch?prefix=http/&wait=0")))["token"]
        for active, count in ((clients, 180), ([cluster.dice.choice(clients)], 10)):
            keys = list(dict.fromkeys(f"http/{cluster.key()}" for _ in range(count)))
            call_all(active, (HttpRequest("PUT", f"/v1/kv/{key}", cluster.value()) for key in keys))
            call_all(active, (HttpRequest("GET", f"/v1/kv/{key}") for key in keys * 2))
        others = [
            post_json("/v1/txn", {"if": [{"key": keys[0], "exists": True}], "then": puts(keys[:2])}),
            post_json("/v1/batch", {"operations": puts(keys[2:])}),
            HttpRequest("GET", "/v1/kv?prefix=http/orders&limit=40"),
            HttpRequest("GET", f"/v1/watch?prefix=http/&values&wait=1000&from={token}"),
        ]
        call_all(clients, others)
        clients[0].call(HttpRequest("DELETE", f"/v1/kv/{keys[0]}"))
        yield


def recovery(cluster: TrainingCluster) -> Rounds:
    """A follower installs a snapshot, shards move, a backup runs, and nodes start after a stop and after a crash."""

    def write_small_values() -> None:
        with HttpClient(cluster.port_of("http")) as client:
            call_all([client], (HttpRequest("PUT", f"/v1/kv/{cluster.key()}", cluster.value()) for _ in range(50)))

    last = cluster.ids[-1]
    if last > 1:
        cluster.stop_node(last)
        write_until_purged(cluster, cluster.ids[:-1])
        cluster.restart_nodes(last)
    if cluster.topology.groups > 1:
        for shard in ("s0", "s100", "s200"):
            group = json.loads(cluster.command("shard", "show", shard, "--output=json"))["group"]
            cluster.command("shard", "move", shard, f"--to={2 if group == 1 else 1}")
        cluster.command("shard", "wait")
    if cluster.topology.is_secure:
        cluster.command("token", "recovery-key", f"--to={cluster.folder / 'recovery-key'}")
    cluster.command("backup", str(cluster.folder / "backup"), "--without-files")
    for node in cluster.ids:
        cluster.stop_node(node)
    cluster.restart_nodes(*cluster.ids)
    write_small_values()
    cluster.kill_node(last)
    cluster.restart_nodes(last)
    write_small_values()
    yield


def write_until_purged(cluster: TrainingCluster, nodes: range) -> None:
    """Overwrites one key until its group's log has lost the first write, so that a stopped follower needs a snapshot."""
    with HttpClient(cluster.port_of("http")) as client:
        for written_bytes in range(LARGE_VALUE_BYTES, LARGE_WRITES_BYTES_MAX, LARGE_VALUE_BYTES):
            client.call(HttpRequest("PUT", "/v1/kv/large", cluster.value(LARGE_VALUE_BYTES)))
            metrics = "".join(cluster.inspect("/metrics", node).decode() for node in nodes)
            log_bytes = re.findall(r"^flotilla_group_log_bytes\S+ (\S+)", metrics, re.MULTILINE)
            if max(map(float, log_bytes)) < written_bytes - LARGE_VALUE_BYTES:
                return
    raise AssertionError(f"the nodes have not purged their logs after {LARGE_WRITES_BYTES_MAX} bytes")
