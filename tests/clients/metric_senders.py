"""Stock senders of metrics, OpenTelemetry's SDKs, and Loki's clients, against nodes with the ports of `flotilla dev`.

python metric_senders.py FLOTILLA DEV_PORT [CHECK...]

DEV_PORT is the cluster's --port. Each program sends to the first node, and the second answers the queries. The checks run at the same
time, because most of them wait for a sender's interval.
"""

from __future__ import annotations

import argparse
import json
import logging
import math
import os
import secrets
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from functools import partial

import graphyte
import logging_loki
import prometheus_client
import requests
import statsd
from harness import TIMEOUT_S, Sandbox, free_port, installed, security, tls_tunnel, wait_for

GRAPHITE_PORTS_ABOVE, STATSD_PORTS_ABOVE = 150, 160
# Senders have the role `send`, and only an admin may change scrape targets.
SENDER_TOKEN, ADMIN_TOKEN = os.environ.get("SENDER_TOKEN"), os.environ.get("ADMIN_TOKEN")
NODE_SENDERS = Path(__file__).with_suffix(".cjs")
OTEL_APPLICATIONS = {
    "python": [sys.executable, Path(__file__).with_name("otel_application.py")],
    "node": ["node", NODE_SENDERS, "opentelemetry"],
}


def open_session(token: str | None = None) -> requests.Session:
    session = requests.Session()
    session.trust_env, session.verify = False, security.authority() or True
    session.headers.update(security.bearer(token))
    return session


@dataclass
class Context:
    """The cluster as one check sees it. Everything that the check stores has `name` in it, so it can run again on the same cluster."""

    binary: Path
    dev_port: int
    sandbox: Sandbox
    name: str

    def url(self, path: str, node: int = 1) -> str:
        return f"{security.scheme()}://127.0.0.1:{self.dev_port + node}{path}"

    def port(self, above: int, protocol: str) -> int:
        port = self.dev_port + above + 1
        return tls_tunnel(port) if protocol == "tcp" else port

    def request(self, method: str, path: str, node: int = 1, **options: object) -> requests.Response:
        with open_session(None if method == "GET" else ADMIN_TOKEN) as session:
            response = session.request(method, self.url(path, node), timeout=TIMEOUT_S, **options)
        assert response.ok, f"{method} {path}: {response.status_code} {response.text}"
        return response

    def expect(self, query: str, *expected: float) -> None:
        """Waits until the query's series have these values, in any order."""

        def result() -> list[dict]:
            return self.request("GET", "/v1/metrics/api/v1/query", 2, params={"query": query}).json()["data"]["result"]

        def has_values() -> bool:
            values = sorted(float(series["value"][1]) for series in result())
            return len(values) == len(expected) and all(map(math.isclose, values, sorted(expected)))

        wait_for(lambda: f"{expected} from {query}, which gives {result()}", has_values, interval_s=0.25)

    def expect_line(self, program: str, word: str, ending: str) -> None:
        """`flotilla logs` prints one line, whose end starts with `ending`."""
        command = [str(self.binary), "logs", "--nodes", f"127.0.0.1:{self.dev_port + 2}", "--program", program, word]
        printed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_S).stdout
        assert len(printed.splitlines()) == 1 and f" {program} {ending}" in printed, f"flotilla logs prints {printed!r}"

    def run_node_sender(self, *words: object) -> None:
        subprocess.run(["node", NODE_SENDERS, *map(str, words)], check=True, timeout=TIMEOUT_S)


@contextmanager
def exporter() -> Iterator[str]:
    """Serves each type of prometheus_client, and yields the address."""
    registry = prometheus_client.CollectorRegistry()
    prometheus_client.Counter("shop_orders", "Orders.", ["city"], registry=registry).labels('Zürich "Nord"\n').inc(7)
    prometheus_client.Gauge("shop_balance", "Balance.", registry=registry).set(-2.5e-7)
    prometheus_client.Summary("shop_basket_items", "Items.", registry=registry).observe(4)
    latency = prometheus_client.Histogram("shop_latency_seconds", "Latency.", buckets=[1, 2], registry=registry)
    for seconds in 0.5, 1.5, 1.5, 1.5:
        latency.observe(seconds)
    server, _ = prometheus_client.start_http_server(0, "127.0.0.1", registry)
    try:
        yield f"127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        server.server_close()


def expect_exported(context: Context) -> None:
    job = f'job="{context.name}"'
    context.expect(f"up{{{job}}}", 1)
    context.expect(f'shop_orders_total{{{job},city="Zürich \\"Nord\\"\\n"}}', 7)
    context.expect(f"shop_balance{{{job}}}", -2.5e-7)
    context.expect(f"shop_basket_items_sum{{{job}}}", 4)
    context.expect(f"histogram_quantile(0.625, shop_latency_seconds_bucket{{{job}}})", 1.5)


def check_prometheus(context: Context) -> None:
    """Prometheus forwards what it scrapes, and its stale markers end the series of a target that is gone."""
    listen = f"--web.listen-address=127.0.0.1:{free_port()}"
    with ExitStack() as target:
        (context.sandbox.folder / "prometheus.yml").write_text(f"""
            global: {{scrape_interval: 1s}}
            scrape_configs: [{{job_name: {context.name}, static_configs: [{{targets: ["{target.enter_context(exporter())}"]}}]}}]
            remote_write:
              - url: {context.url("/v1/metrics/api/v1/write")}
                queue_config: {{batch_send_deadline: 200ms}}
                bearer_token: "{SENDER_TOKEN or ""}"
                tls_config: {{ca_file: "{security.authority() or ""}"}}
        """)
        context.sandbox.start(
            installed("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=data", listen, env={}
        )
        expect_exported(context)
        target.close()
        context.expect(f'{{job="{context.name}",__name__=~"up|shop_.*"}}', 0)


def check_scrape(context: Context) -> None:
    """flotilla scrapes prometheus_client itself."""
    path = f"/v1/metrics/targets/{context.name}"
    with exporter() as address:
        context.request("PUT", path, json={"urls": [f"http://{address}"], "interval_ms": 1000})
        try:
            expect_exported(context)
        finally:
            context.request("DELETE", path)


def check_relabelling(context: Context) -> None:
    """Prometheus and flotilla make the same endpoints and series of one job."""
    prometheus, path = f"127.0.0.1:{free_port()}", f"/v1/metrics/targets/{context.name}"
    with exporter() as address:
        job = {
            "static_configs": [
                {"targets": ["https://a/x", "B:1"], "labels": {"city": "Bern", "__meta_rack": "7"}},
                {"targets": ["c"]},
            ],
            "params": {"module": ["http", "more"]},
            "relabel_configs": [
                {"action": "drop", "source_labels": ["__address__"], "regex": "c"},
                {"source_labels": ["__address__"], "target_label": "__param_target"},
                {"action": "lowercase", "source_labels": ["__param_target"], "target_label": "instance"},
                {"action": "hashmod", "source_labels": ["instance", "city"], "modulus": 1000, "target_label": "shard"},
                {"action": "labelmap", "regex": "__meta_(.+)"},
                {"target_label": "__address__", "replacement": address},
            ],
            "metric_relabel_configs": [
                {"action": "drop", "source_labels": ["__name__"], "regex": ".*_created"},
                {
                    "source_labels": ["__name__"],
                    "regex": "shop_(\\w+?)_.*",
                    "target_label": "${1}_of",
                    "replacement": "$0!",
                },
                {"action": "labeldrop", "regex": "rack"},
            ],
        }
        (context.sandbox.folder / "prometheus.yml").write_text(
            json.dumps({"scrape_configs": [{"job_name": context.name, "scrape_interval": "1s", **job}]})
        )
        flags = "--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={prometheus}"
        context.sandbox.start(installed("prometheus"), *flags, env={})

        def describe(base: str) -> tuple[list, list]:
            with open_session() as session:
                query = f'{{job="{context.name}",__name__!~"scrape_duration_seconds|scrape_series_added"}}'
                replies = [
                    session.get(f"{base}/api/v1/{route}", params=params, timeout=TIMEOUT_S)
                    for route, params in (("targets", {"scrapePool": context.name}), ("query", {"query": query}))
                ]
            targets, series = (reply.json()["data"] for reply in replies)
            fields = (
                "discoveredLabels",
                "labels",
                "scrapePool",
                "scrapeUrl",
                "health",
                "lastError",
                "scrapeInterval",
                "scrapeTimeout",
            )
            endpoints = [[target[field] for field in fields] for target in targets["activeTargets"]]
            endpoints += [target["discoveredLabels"] for target in targets["droppedTargets"]]
            samples = [[one["metric"], one["value"][1]] for one in series["result"]]
            return tuple(sorted(json.dumps(item, sort_keys=True) for item in items) for items in (endpoints, samples))

        both = []

        def are_equal() -> bool:
            with suppress(requests.RequestException):
                both[:] = describe(f"http://{prometheus}"), describe(context.url("/v1/metrics", 2))
            return bool(both) and both[0] == both[1] and len(both[0][1]) > 20

        context.request("PUT", path, json={"interval_ms": 1000, **job})
        try:
            wait_for(lambda: f"equal results from Prometheus and flotilla: {both}", are_equal, interval_s=0.25)
        finally:
            context.request("DELETE", path)


def check_pushgateway(context: Context) -> None:
    """prometheus_client replaces a group, adds to it and deletes it."""
    gateway, key = context.url("/v1/metrics/pushgateway"), {"path": "/var/a b", "empty": ""}

    def registry_of(name: str, value: float) -> prometheus_client.CollectorRegistry:
        registry = prometheus_client.CollectorRegistry()
        prometheus_client.Gauge(name, "A gauge.", registry=registry).set(value)
        return registry

    login = partial(prometheus_client.exposition.basic_auth_handler, username="any", password=security.token())
    gauges = f'{{job="{context.name}",path="/var/a b",__name__=~"backup_.*"}}'
    prometheus_client.push_to_gateway(gateway, context.name, registry_of("backup_bytes", 1), key, handler=login)
    prometheus_client.pushadd_to_gateway(gateway, context.name, registry_of("backup_files", 2), key, handler=login)
    context.expect(gauges, 1, 2)
    context.expect(f'abs(time() - push_time_seconds{{job="{context.name}"}}) < bool 600', 1)
    groups = context.request("GET", "/v1/metrics/pushgateway/api/v1/metrics", 2).json()["data"]
    [group] = [group for group in groups if group["labels"]["job"] == context.name]
    assert group["last_push_successful"] and group["backup_files"]["metrics"][0]["value"] == "2", group
    prometheus_client.push_to_gateway(gateway, context.name, registry_of("backup_files", 3), key, handler=login)
    context.expect(gauges, 3)
    prometheus_client.delete_from_gateway(gateway, context.name, key, handler=login)
    context.expect(f'{{job="{context.name}"}}')


def run_otel_application(context: Context, language: str, service: str, **settings: str) -> str:
    """Returns the id of its trace."""
    environment = {**os.environ, "OTEL_EXPORTER_OTLP_ENDPOINT": context.url(""), "OTEL_SERVICE_NAME": service}
    if SENDER_TOKEN:
        settings |= {"HEADERS": f"Authorization=Bearer%20{SENDER_TOKEN}", "CERTIFICATE": security.authority()}
    environment.update((f"OTEL_EXPORTER_OTLP_{name}", value) for name, value in settings.items())
    run = subprocess.run(
        OTEL_APPLICATIONS[language], env=environment, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
    )
    assert run.returncode == 0 and not run.stderr, run.stderr
    return run.stdout.strip()


def expect_otel_application(context: Context, language: str, variant: str, **settings: str) -> None:
    service = f"{context.name}_{variant}"
    trace_id, job = run_otel_application(context, language, service, **settings), f'job="{service}"'
    context.expect(f'shop_orders_total{{{job},shop_city="Zürich"}}', 7)
    context.expect(f"shop_stock_bytes{{{job}}}", -3)
    context.expect(f'shop_latency_milliseconds_bucket{{{job},le=~"5|10|\\\\+Inf"}}', 1, 4, 4)
    context.expect(f'target_info{{{job},telemetry_sdk_language=~"{language}.*"}}', 1)
    search = {"program": service, "severity": "error", "since": "3h", "until": "1h", "q": f"{trace_id} order_id=a81f"}
    lines = context.request("GET", "/v1/logs/export", 2, params=search).text.splitlines()
    assert len(lines) == 1 and "error: payment declined:\\nZürich" in lines[0], lines


def check_opentelemetry_python(context: Context) -> None:
    expect_otel_application(context, "python", "default")
    service = f"{context.name}_exponential"
    aggregation = "base2_exponential_bucket_histogram"
    run_otel_application(
        context, "python", service, METRICS_DEFAULT_HISTOGRAM_AGGREGATION=aggregation, COMPRESSION="gzip"
    )
    context.expect(f'shop_latency_milliseconds_bucket{{job="{service}",le=~"2|4|8"}}', 0, 1, 4)


def check_opentelemetry_node(context: Context) -> None:
    expect_otel_application(context, "node", "default")
    expect_otel_application(context, "node", "json", PROTOCOL="http/json", COMPRESSION="gzip")


def check_collectd(context: Context) -> None:
    (context.sandbox.folder / "table").write_text("21.5\n")
    (context.sandbox.folder / "collectd.conf").write_text(f"""
        Hostname "{context.name}"
        BaseDir "{context.sandbox.folder}"
        Interval 1
        LoadPlugin table
        LoadPlugin load
        LoadPlugin write_graphite
        <Plugin table>
            <Table "{context.sandbox.folder}/table">
                Instance "room"
                Separator " "
                <Result>
                    Type temperature
                    ValuesFrom 0
                </Result>
            </Table>
        </Plugin>
        <Plugin write_graphite>
            <Node "flotilla">
                Host "127.0.0.1"
                Port "{context.port(GRAPHITE_PORTS_ABOVE, "tcp")}"
            </Node>
        </Plugin>
    """)
    # It sends when a buffer of 1,428 bytes is full, which the load figures speed up.
    context.sandbox.start(installed("collectd"), "-f", "-C", "collectd.conf", env={})
    context.expect(f'{{"{context.name}.table-room.temperature"}}', 21.5)
    context.expect(f'count({{__name__=~"{context.name}.load.load.*"}})', 3)


def check_graphyte(context: Context) -> None:
    for protocol in "tcp", "udp":
        prefix = f"{context.name}.{protocol}"
        sender = graphyte.Sender("127.0.0.1", context.port(GRAPHITE_PORTS_ABOVE, protocol), prefix, protocol=protocol, raise_send_errors=True)
        sender.send("queue", 12.5, time.time() - 2)
        sender.send("orders", 7, time.time() - 3600, tags={"shop": "north"})
        context.expect(f'{{"{prefix}.queue"}}', 12.5)
        context.expect(f'{{"{prefix}.orders",shop="north"}} offset 59m', 7)


def check_statsd(context: Context) -> None:
    clients = {"udp": statsd.StatsClient, "tcp": statsd.TCPStatsClient}
    for protocol, connect in clients.items():
        client = connect("127.0.0.1", context.port(STATSD_PORTS_ABOVE, protocol), f"{context.name}.{protocol}")
        with client.pipeline() as pipeline:
            pipeline.incr("orders", 3)
            pipeline.incr("orders", 4)
            pipeline.gauge("balance", -5)
            pipeline.gauge("balance", 2, delta=True)
            for user, duration_ms in ("ann", 10), ("bob", 20), ("ann", 60):
                pipeline.set("users", user)
                pipeline.timing("latency", duration_ms)
        client.close()
    for prefix in (f"{context.name}.{protocol}" for protocol in clients):
        context.expect(f'{{"{prefix}.orders_total"}}', 7)
        context.expect(f'{{"{prefix}.balance"}}', -3)
        context.expect(f'max_over_time({{"{prefix}.users.count"}}[5m])', 2)
        context.expect(f'{{"{prefix}.latency_count"}}', 3)
        context.expect(f'{{"{prefix}.latency_sum"}}', 90)


def check_hot_shots(context: Context) -> None:
    prefixes = {protocol: f"{context.name}.{protocol}." for protocol in ("udp", "tcp")}
    for protocol, prefix in prefixes.items():
        context.run_node_sender("hot-shots", context.port(STATSD_PORTS_ABOVE, protocol), protocol, prefix)
    for prefix in prefixes.values():
        context.expect(f'{{"{prefix}orders_total",shop="north"}}', 7)
        context.expect(f'{{"{prefix}queue"}}', 12.5)


def check_python_logging_loki(context: Context) -> None:
    logger = logging.Logger("shop")
    handler = logging_loki.LokiHandler(
        context.url("/v1/logs/loki/api/v1/push"), tags={"job": context.name}, version="1", auth=SENDER_TOKEN and ("any", SENDER_TOKEN)
    )
    handler.emitter.session.trust_env = False
    handler.emitter.session.verify = security.authority() or True
    logger.addHandler(handler)
    logger.warning("two\nlines from Zürich", extra={"tags": {"order": "a81f"}})
    context.expect_line(context.name, "a81f", "warning: two\\nlines from Zürich")


def check_winston_loki(context: Context) -> None:
    for encoding in "json", "protobuf":
        program = f"{context.name}_{encoding}"
        context.run_node_sender("winston-loki", context.url("/v1/logs"), encoding, program)
        context.expect_line(program, "a81f", "error: payment declined: Zürich")


CHECKS: dict[str, Callable[[Context], None]] = {
    name.removeprefix("check_"): check for name, check in list(globals().items()) if name.startswith("check_")
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("dev_port", type=int)
    parser.add_argument("checks", nargs="*", help=f"default all: {', '.join(CHECKS)}")
    options = parser.parse_args()

    def passes(name: str) -> bool:
        start = time.monotonic()
        try:
            with Sandbox() as sandbox:
                CHECKS[name](Context(options.binary, options.dev_port, sandbox, f"{name}_{secrets.token_hex(4)}"))
        except Exception:
            print(f"FAILED {name}\n{traceback.format_exc()}", flush=True)
            return False
        print(f"ok {name} ({time.monotonic() - start:.1f} s)", flush=True)
        return True

    with ThreadPoolExecutor(len(CHECKS)) as pool:
        sys.exit(0 if all(list(pool.map(passes, options.checks or CHECKS))) else 1)


if __name__ == "__main__":
    main()
