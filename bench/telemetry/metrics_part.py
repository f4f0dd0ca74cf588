"""One round of the comparison with VictoriaMetrics. The number of samples and every query result are checked."""

from __future__ import annotations

import math
import time
from functools import partial

from comparison.cluster import Cluster, Options
from comparison.load import in_parallel
from comparison.rounds import Readings, measure_rate
from harness import wait_for
from measurement import POLL_S, measure_query, require, send_stream
from metric_stores import FlotillaMetrics, MetricStore, VictoriaMetrics
from samples import COUNTER, COUNTERS_PER_HOST, INTERVAL_MS, Series, generate_host, graphite_lines, remote_write_requests

HOUR_MS, STEP_MS, RATE_WINDOW_MS = 3_600_000, 60_000, 300_000
# The systems treat the edges of a rate's window differently.
RATE_TOLERANCE = 0.01


class MetricsPart:
    peer = "VictoriaMetrics"

    def __init__(self, options: Options) -> None:
        # VictoriaMetrics hides the newest 30 s.
        self.options, self.end_ms = options, (int(time.time() * 1000) // STEP_MS - 1) * STEP_MS
        samples = round(options.hours * HOUR_MS / INTERVAL_MS)
        start_ms = self.end_ms - samples * INTERVAL_MS
        self.steps_ms = range(self.end_ms, start_ms + RATE_WINDOW_MS + INTERVAL_MS, -STEP_MS)[::-1]
        hosts = [generate_host(host, start_ms, samples) for host in range(math.ceil(options.counters / COUNTERS_PER_HOST))]
        senders = min(options.senders, len(hosts))
        self.series = [[series for host in hosts[sender::senders] for series in host] for sender in range(senders)]
        self.graphite_series = [[series.as_graphite(samples // 4) for series in own] for own in self.series]
        self.requests = list(map(remote_write_requests, self.series))
        self.streams = list(map(graphite_lines, self.graphite_series))
        self.counters = [series for host in hosts for series in host if series.name == COUNTER]
        self.rates = {step: sum(self.rate(series, step) for series in self.counters) for step in self.steps_ms}

    @staticmethod
    def rate(series: Series, time_ms: int) -> float:
        newest, oldest = (series.values[series.index_at(time_ms - age_ms)] for age_ms in (0, RATE_WINDOW_MS))
        return (newest - oldest) / (RATE_WINDOW_MS / 1000)

    def measure(self, is_peer: bool) -> Readings:
        start = VictoriaMetrics if is_peer else FlotillaMetrics
        with Cluster(self.options) as cluster:
            store = start(cluster)
            readings = measure_rate(cluster, "Graphite", "samples", partial(self.send_graphite, store))
            self.check_stored(store, self.graphite_series)
        with Cluster(self.options) as cluster:
            store = start(cluster)
            readings |= measure_rate(cluster, "remote write", "samples", partial(self.send_remote_write, store))
            readings |= store.sizes(count_samples(self.series)) | self.measure_queries(store)
            self.check_stored(store, self.series)
        return readings

    def send_graphite(self, store: MetricStore) -> int:
        in_parallel(len(self.streams), lambda sender: send_stream(store.graphite_port(sender), self.streams[sender]))
        return wait_until_queryable(store, self.graphite_series)

    def send_remote_write(self, store: MetricStore) -> int:
        in_parallel(len(self.requests), lambda sender: store.write(sender, self.requests[sender]))
        return wait_until_queryable(store, self.series)

    def measure_queries(self, store: MetricStore) -> Readings:
        gauge = self.series[0][COUNTERS_PER_HOST]
        values = {step: gauge.values[gauge.index_at(step)] for step in self.steps_ms}
        readings: Readings = {}
        for name, text, expected, tolerance in (
            ("one series", gauge.selector(), values, 1e-9),
            (
                f"sum(rate()) of {len(self.counters):,} series",
                f"sum(rate({COUNTER}[{RATE_WINDOW_MS // 1000}s]))",
                self.rates,
                RATE_TOLERANCE,
            ),
        ):
            query = partial(store.query_range, text, self.steps_ms)
            readings |= measure_query(store.cluster, name, query, store.wait_until_ready)
            found = query()
            for step, value in expected.items():
                require(
                    math.isclose(found.get(step, math.nan), value, rel_tol=tolerance), f"{text} at {step} is {found.get(step)}, not {value}"
                )
        return readings

    def check_stored(self, store: MetricStore, by_sender: list[list[Series]]) -> None:
        """Compares the count and the sum of the samples of each metric name."""
        store.flush()
        window = f"{math.ceil(self.options.hours) + 1}h"
        by_name: dict[str, list[Series]] = {}
        for series in (series for own in by_sender for series in own):
            by_name.setdefault(series.name, []).append(series)
        for name, named in by_name.items():
            for function, expected in ("count", count_samples([named])), ("sum", sum(sum(series.values) for series in named)):
                found = store.query_value(f'sum({function}_over_time({{__name__="{name}"}}[{window}]))', self.end_ms)
                require(math.isclose(found or 0, expected, rel_tol=1e-9), f"the {function} of {name} is {found}, not {expected}")


def count_samples(by_sender: list[list[Series]]) -> int:
    return sum(len(series.values) for own in by_sender for series in own)


def wait_until_queryable(store: MetricStore, by_sender: list[list[Series]]) -> int:
    """Waits for the last sample of each sender, and returns the number of samples."""

    def is_queryable(series: Series) -> bool:
        store.flush()
        return store.query_value(f"count_over_time({series.selector()}[1s])", series.time_ms(len(series.values) - 1)) == 1

    for own in by_sender:
        wait_for("the last sample is queryable", partial(is_queryable, own[-1]), interval_s=POLL_S)
    return count_samples(by_sender)
