"""Logs and metrics: ingestion, sealing into chunks, and queries."""

from __future__ import annotations

import itertools
import json
import time
from urllib.parse import urlencode

from harness import security
from telemetry import lines, samples

from .clients import HttpClient, HttpRequest, SecureClient, call_all, post
from .cluster import Rounds, TrainingCluster

LOG_QUERIES = [
    '{program="api"} | json | duration_ms > 90',
    '{host="app3"} |= "carts" |~ "GET|POST"',
    'sum by (program) (count_over_time({host=~"app.*"}[1m]))',
]
METRIC_QUERIES = [
    f"sum by (handler) (rate({samples.COUNTER}[2m]))",
    f'sum(increase({samples.COUNTER}{{code=~"4..|5.."}}[10m])) / sum(increase({samples.COUNTER}[10m]))',
    "topk(3, avg_over_time(load_average[10m]))",
    "memory_used_bytes",
]
SCRAPES_PER_ROUND = 20


def get(path: str, **parameters: object) -> HttpRequest:
    return HttpRequest("GET", f"{path}?{urlencode(parameters)}")


def logs(cluster: TrainingCluster) -> Rounds:
    clients, senders = cluster.connect(HttpClient, "http", 3), cluster.connect(SecureClient, "syslog", 3)
    for number in itertools.count():
        stamp, host = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), f"app{number % 7}"
        batch = [lines.random_line(cluster.dice) for _ in range(900)]
        text = "".join(f"<{priority}>1 {stamp} {host} {program} 77 - - {line}\n" for priority, program, line in batch)
        for sender in senders:
            sender.socket.sendall(text.encode())
        messages = [line for _, _, line in batch[:150]]
        values = [[str(time.time_ns()), line] for line in messages]
        push = json.dumps({"streams": [{"stream": {"host": host, "app": "shop"}, "values": values}]})
        requests = [
            post(f"/v1/logs?host={host}&program=shop", "text/plain", "\n".join(messages).encode()),
            post("/v1/logs/loki/api/v1/push", "application/json", push.encode()),
        ]
        # Queries read all earlier lines, and would soon take all the time. So the pauses between them double.
        if (number + 1).bit_count() == 1:
            requests += [get("/v1/logs", q=word, backward="true", limit=60) for word in ("declined", "user77", "job")]
            requests += [get("/v1/logs/loki/api/v1/query_range", query=query, since="5m") for query in LOG_QUERIES]
        call_all(clients, requests)
        yield


def metrics(cluster: TrainingCluster) -> Rounds:
    clients, senders = cluster.connect(HttpClient, "http", 3), cluster.connect(SecureClient, "graphite", 3)
    for sender in senders:
        sender.socket.sendall(security.auth_line())
    hosts = [series for host in range(500, 503) for series in samples.generate_host(host, 0, SCRAPES_PER_ROUND)]
    round_ms, start_ms = SCRAPES_PER_ROUND * samples.INTERVAL_MS, int(time.time() - 5 * 86_400) * 1000
    for number in itertools.count():
        first_ms = start_ms + number % 1000 * round_ms
        series = [samples.Series(it.name, it.labels, first_ms + it.first_ms, it.values) for it in hosts]
        graphite = samples.graphite_lines([it.as_graphite(SCRAPES_PER_ROUND) for it in series[:30]])
        cluster.dice.choice(senders).socket.sendall(graphite)
        text = "".join(f'queue_depth{{queue="q{n}"}} {cluster.dice.randrange(90)}\n' for n in range(60))
        requests = [post("/v1/metrics/import", "text/plain", text.encode())]
        for body in samples.remote_write_requests(series):
            requests.append(
                post("/v1/metrics/api/v1/write", "application/x-protobuf", body, {"content-encoding": "snappy"})
            )
        call_all(clients, requests)
        if number % 4 == 0:
            cluster.inspect("/metrics")
            end_s = (first_ms + round_ms) // 1000
            span = {"start": end_s - 4 * 3600, "end": end_s, "step": 45}
            queries = [get("/v1/metrics/api/v1/query_range", query=query, **span) for query in METRIC_QUERIES]
            queries += [get("/v1/metrics/api/v1/query", query=query, time=end_s) for query in METRIC_QUERIES]
            if not all(json.loads(body)["data"]["result"] for body in call_all(clients, queries)):
                raise OSError("a query of metrics found nothing")
        yield
