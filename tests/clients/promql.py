"""Compares flotilla's answers to PromQL queries with Prometheus', runs promtool, and replays Grafana's requests.

python promql.py http://127.0.0.1:7101/v1/metrics

Both servers receive the same remote write. The test holds for Prometheus 2.42 and 3: no sample or subquery step lies on the start
of a window, and no counter begins just above zero. Grafana's requests follow its source (pkg/promlib and
packages/grafana-prometheus); they were not recorded.
"""

from __future__ import annotations

import json
import math
import random
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlencode

from harness import TIMEOUT_S, Sandbox, fetch, free_port, is_ok, request, security

INTERVAL_S, SAMPLES = 15, 160
# Samples lie between whole seconds, and queries run at whole seconds that are no multiple of a subquery's step.
START = int(time.time()) // 600 * 600 - 3000
END = START + INTERVAL_S * SAMPLES
INSTANTS = (START + 607, START + 1511, END + 101)
STALE = struct.pack("<Q", 0x7FF0000000000002)
# In the name of every series, so that the test can run again on the same cluster.
PREFIX = f"t{time.time_ns():x}_"
GRAFANA_HEADERS = {"User-Agent": "Grafana/12.0.0", "X-Grafana-Org-Id": "1"}

Labels = dict[str, str]
Values = list[float | bytes | None]


def all_series() -> Iterator[tuple[Labels, Values]]:
    """Counters with resets, gauges, histograms, gaps, and series that end and begin."""
    generator = random.Random(1)

    def counter(rate: float, resets: tuple[int, ...] = ()) -> Values:
        value, values = 1e5, []
        for index in range(SAMPLES):
            value = (1000 * rate if index in resets else value) + round(generator.uniform(0, 2 * rate), 2)
            values.append(value)
        return values

    def gauge(low: float, high: float) -> Values:
        return [round(generator.uniform(low, high), 3) for _ in range(SAMPLES)]

    for number, (job, instance) in enumerate([("api", "a:80"), ("api", "b:80"), ("db", "c:5432")]):
        target = {"job": job, "instance": instance}
        for cpu in "01":
            for mode, rate in (("idle", 6), ("user", 3), ("system", 1)):
                yield {"__name__": "cpu", **target, "cpu": cpu, "mode": mode}, counter(rate)
        for code, rate in (("200", 40), ("500", 2)):
            yield {"__name__": "requests", **target, "code": code}, counter(rate, (35 + number, 98, 99))
        yield {"__name__": "free", **target}, gauge(1e9, 4e9)
        yield {"__name__": "total", **target}, [8e9 * (number + 1)] * SAMPLES
        yield {"__name__": "up", **target}, [float(generator.random() < 0.8) for _ in range(SAMPLES)]
        yield {"__name__": "info", **target, "version": "1.0"}, [1.0] * 70 + [STALE]
        yield {"__name__": "info", **target, "version": "1.1 ü"}, [None] * 70 + [1.0] * (SAMPLES - 70)
        cumulative = [0.0] * SAMPLES
        for bound in ("0.05", "0.25", "1", "2.5", "+Inf"):
            cumulative = [below + own for below, own in zip(cumulative, counter(generator.uniform(1, 9)))]
            yield {"__name__": "latency_bucket", **target, "le": bound}, cumulative
    yield {"__name__": "temperature", "room": "steady"}, gauge(-20, 40)
    yield {"__name__": "temperature", "room": "gap"}, gauge(-1, 1)[:38] + [None] * 45 + gauge(-1, 1)[83:]
    yield {"__name__": "temperature", "room": "ended"}, gauge(0, 9)[:99] + [STALE]
    yield {"__name__": "temperature", "room": "rare"}, [None if index % 9 else 1.5 * index for index in range(SAMPLES)]
    for kind, value in (("nan", math.nan), ("infinite", math.inf), ("tiny", 1.25e-9), ("huge", -3e25)):
        yield {"__name__": "odd", "kind": kind}, [value] * SAMPLES


# `$` stands for the prefix of the names. Each line is compared at several instants and over a range; the last six are errors.
# The `+ 0` before atan2 drops the name, which Prometheus 2.42 keeps and 3 does not.
QUERIES = r"""
$temperature
$odd
$info
$up{job="api", instance!="a:80"}
{__name__=~"$(free|total)", instance!~"b.*", none=""}
$temperature offset 7m
$temperature offset -90s
$temperature @ MIDDLE
$temperature - $temperature @ start()
rate($requests[5m] @ end())
timestamp($temperature)
time() - timestamp($up > 0)
-$temperature
2 ^ -1 ^ 2 * 3 % 4 - 1
time() > bool MIDDLE
$odd * 2
$odd != 0
100 - $temperature / 3
$temperature % 7 + $temperature ^ 2
($temperature + 0) atan2 2
$temperature > 5
5 >= $temperature
$temperature <= bool 0
$free / $total
$free < $total / 4
$free > bool on (instance) $total / 4
$requests{code="500"} / ignoring (code) $requests{code="200"}
$requests{code="500"} < on (instance) $free
$requests / ignoring (code) group_left sum without (code) ($requests)
$free * on (instance) group_left (version) $info
$info * on (instance, job) group_right (version) rate($requests[2m])
$free > on (instance) group_right $requests
$free and $up == 1
$free unless on (job) $up == 0
$up == 0 or $free
$temperature{room="gap"} or on () vector(99)
$temperature > scalar($temperature{room="gap"})
sum($temperature)
sum by (job, code) (rate($requests[1m]))
avg without (cpu, mode) ($cpu)
count by (__name__) ({__name__=~"$.+"})
min($temperature) + max($temperature)
max($odd)
sum($odd{kind!="nan"})
group by (version) ($info)
stddev by (job) ($free)
stdvar($temperature)
quantile(0.9, $temperature)
quantile by (job) (2, $free)
topk(2, $temperature)
bottomk by (job) (1, $free)
topk(scalar(sum($up)), $free)
count_values("state", $up)
count_values by (job) ("bytes", $total)
rate($requests[1m])
rate($requests[20s])
rate($requests[10m] offset 3m)
irate($requests[1m])
increase($requests[5m])
resets($requests[15m])
delta($temperature[5m])
idelta($temperature[5m])
deriv($temperature[5m])
deriv($total[5m])
predict_linear($free[10m], 3600)
changes($up[5m])
changes($odd[5m])
avg_over_time($temperature[4m])
sum_over_time($temperature[4m])
count_over_time($temperature[4m])
min_over_time($temperature[4m])
max_over_time($odd[4m])
last_over_time($temperature[10m])
present_over_time($temperature[1m])
stddev_over_time($temperature[4m])
stdvar_over_time($temperature[4m])
quantile_over_time(0.95, $temperature[6m])
absent($temperature{room="gap"})
absent(sum($none{job="a"}))
absent_over_time($temperature{room="gap", none=~""}[2m])
max_over_time(rate($requests[1m])[10m:30s])
avg_over_time($temperature[10m:] offset 2m)
rate(sum($cpu)[5m:20s])
min_over_time(max_over_time($temperature[130s:1m])[9m:3m])
sum_over_time($up[5m:1m] @ MIDDLE)
histogram_quantile(0.5, rate($latency_bucket[5m]))
histogram_quantile(0.7, sum by (le, job) (rate($latency_bucket[2m])))
histogram_quantile(0.01, $latency_bucket)
histogram_quantile(1, $latency_bucket)
histogram_quantile(-1, $latency_bucket)
histogram_quantile(0.5, $latency_bucket{le!="+Inf"})
histogram_quantile(0.5, $free)
label_replace($up, "host", "${host}!", "instance", "(?P<host>.*):80")
label_replace($info, "version", "", "version", ".*") == 1
label_join($up, "id", "/", "job", "instance")
clamp($temperature, 0, 10)
clamp_min($odd, 0)
clamp_max($temperature, time() % 10)
round($temperature)
round($temperature, 0.25)
abs($temperature) + ceil($temperature) * floor($temperature) - sgn($temperature)
sqrt($temperature)
ln($temperature) + log2($temperature) + log10($temperature)
exp($temperature / 10)
sin($temperature) + cos($temperature) + tan($temperature) + atan($temperature)
sinh($temperature) + cosh($temperature) + tanh($temperature) + asinh($temperature)
asin($temperature) + acos($temperature) + atanh($temperature)
acosh($temperature) + deg($temperature) + rad($temperature) + pi()
minute() + 100 * hour()
year($free) * 10000 + month($free) * 100 + day_of_month($free)
day_of_year($free) * 1000 + days_in_month($free) * 10 + day_of_week($free)
sort($temperature)
sort_desc($free)
vector(time())
100 * (1 - avg by (instance) (rate($cpu{mode="idle"}[1m15s])))
sum by (instance) (irate($cpu{mode="user"}[1m])) / on (instance) group_left sum by (instance) (irate($cpu[1m]))
count(count($cpu{instance="a:80"}) by (cpu))
sum(rate($requests{code=~"5.."}[5m])) by (job) / sum(rate($requests[5m])) by (job) > 0.05
sum by (version) ($free * on (instance) group_left (version) topk by (instance) (1, $info))
$temperature[2m]
$temperature[5m:1m] offset 1m
"text"
$free + on (job) $total
$requests + on (instance) $free
abs({__name__=~"$(free|total)"})
rate($free)
sum(
{job=~".*"}
""".strip().splitlines()


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, content: bytes) -> bytes:
    return bytes([number << 3 | 2]) + varint(len(content)) + content


def remote_write_body() -> bytes:
    """A WriteRequest in protobuf, as one uncompressed literal of Snappy."""
    message = b""
    for number, (labels, values) in enumerate(all_series()):
        labels = {**labels, "__name__": PREFIX + labels["__name__"]}
        parts = [field(1, field(1, name.encode()) + field(2, value.encode())) for name, value in sorted(labels.items())]
        for index, value in enumerate(values):
            time_ms = (START + index * INTERVAL_S + number % 5) * 1000 + 100 + index % 7 * 100
            if value is not None:
                bits = value if isinstance(value, bytes) else struct.pack("<d", value)
                parts.append(field(2, b"\x09" + bits + b"\x10" + varint(time_ms)))
        message += field(1, b"".join(parts))
    return varint(len(message)) + b"\xfc" + struct.pack("<I", len(message) - 1) + message


def call(url: str, method: str, path: str, parameters: dict[str, Any]) -> tuple[int, Any]:
    form, url = urlencode(parameters, doseq=True), f"{url}/api/v1/{path}"
    url, content = (url, form.encode()) if method == "POST" else (f"{url}?{form}", None)
    status, body = request(method, url, content, GRAFANA_HEADERS)
    return status, json.loads(body)


def data(url: str, method: str, path: str, parameters: dict[str, Any]) -> Any:
    status, body = call(url, method, path, parameters)
    assert (status, body.get("status")) == (200, "success"), f"{method} {path} {parameters}: {status} {body}"
    return body["data"]


@contextmanager
def prometheus() -> Iterator[str]:
    """Runs a Prometheus that scrapes nothing, and gives its URL."""
    address = f"127.0.0.1:{free_port()}"
    with Sandbox() as sandbox:
        (sandbox.folder / "config.yml").write_text("global: {evaluation_interval: 1m}\n")
        command = ["prometheus", "--config.file=config.yml", "--storage.tsdb.path=data", "--log.level=error"]
        sandbox.start(*command, f"--web.listen-address={address}", "--web.enable-remote-write-receiver")
        sandbox.wait_until("Prometheus is ready", lambda: is_ok(f"http://{address}/-/ready"))
        yield f"http://{address}"


def difference(ours: Any, theirs: Any) -> str | None:
    """The first place where two JSON values differ. Numbers in strings may differ by rounding."""
    if isinstance(ours, dict) and isinstance(theirs, dict) and ours.keys() == theirs.keys():
        return next((f"{key}: {found}" for key in ours if (found := difference(ours[key], theirs[key]))), None)
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        return next((f"{index}: {found}" for index, pair in enumerate(zip(ours, theirs)) if (found := difference(*pair))), None)
    if ours == theirs or is_rounding(ours, theirs):
        return None
    return f"{ours!r:.300} instead of {theirs!r:.300}"


def is_rounding(ours: Any, theirs: Any) -> bool:
    try:
        are_texts = isinstance(ours, str) and isinstance(theirs, str)
        # The same number must have the same text.
        return are_texts and float(ours) != float(theirs) and math.isclose(float(ours), float(theirs), abs_tol=1e-12)
    except ValueError:
        return False


def answer(url: str, method: str, path: str, parameters: dict[str, Any]) -> Any:
    """A response without what may differ: the wording of errors, hints, and the order of series where none is defined."""
    status, body = call(url, method, path, parameters)
    if status != 200:
        return {"code": status, **body, "error": bool(body.get("error"))}
    result = body["data"]
    if path == "series":
        result.sort(key=lambda labels: sorted(labels.items()))
    elif path.startswith("query") and result["resultType"] in ("vector", "matrix"):
        if path == "query_range" or not parameters["query"].startswith(("sort", "topk(")):
            result["result"].sort(key=lambda series: sorted(series["metric"].items()))
    return {"status": body["status"], "data": result}


def compared_requests() -> Iterator[tuple[str, str, dict[str, Any]]]:
    for line in QUERIES:
        query = line.replace("${", "\0").replace("$", PREFIX).replace("\0", "${").replace("MIDDLE", str(START + 1207))
        for instant in INSTANTS:
            yield "GET", "query", {"query": query, "time": instant}
        yield "POST", "query_range", {"query": query, "start": START - 53, "end": END + 400, "step": "50s"}
    two = [f"{PREFIX}info", f'{{__name__=~"{PREFIX}(up|info)", job="db"}}']
    for method, path in [("GET", "series"), ("POST", "series"), ("POST", "labels"), ("GET", "label/version/values")]:
        yield method, path, {"match[]": two, "start": START, "end": END}
        for selector in (f"{PREFIX}none", "1 + 1", "up[1m]"):
            yield method, path, {"match[]": selector}
    yield "GET", "series", {}
    yield "GET", "query", {"query": "1", "time": "2024-02-29T12:00:00.25+01:00"}
    for wrong in ({"query": ""}, {"start": "x"}, {"end": 0}, {"step": 0}, {"step": "1x"}, {"step": 0.001}, {"timeout": "x"}):
        yield "GET", "query_range", {"query": "1", "start": 1, "end": 100, "step": 1, **wrong}


def compare(flotilla: str, reference: str) -> None:
    requests = list(compared_requests())
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(lambda request: (answer(flotilla, *request), answer(reference, *request)), requests))
    failures = [f"{request}\n    {found}" for request, pair in zip(requests, answers) if (found := difference(*pair))]
    with_values = sum('"value' in json.dumps(theirs) for _, theirs in answers)
    assert not failures, f"{len(failures)} of {len(requests)} answers differ from Prometheus':\n" + "\n".join(failures)
    assert with_values > 3 * len(QUERIES), f"only {with_values} answers have values"
    print(f"promql: {len(requests)} answers to {len(QUERIES)} queries and other requests are the same as Prometheus'")


def check_promtool(flotilla: str, reference: str) -> None:
    def run(kind: str, url: str, options: list[str], words: list[str]) -> list[str]:
        url = url.replace("https://", f"https://any:{security.token()}@")
        command = ["promtool", "query", kind, *options, url, *words]
        printed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_S).stdout
        return sorted(printed.strip().splitlines())

    span = [f"--start={START + 7}", f"--end={END}"]
    for kind, options, words in [
        ("instant", [f"--time={INSTANTS[0]}"], [f"{PREFIX}temperature"]),
        ("range", [*span, "--step=5m"], [f"sum by (job) ({PREFIX}up)"]),
        ("series", [f"--match={PREFIX}info"], []),
        ("labels", [f"--match={PREFIX}cpu"], ["mode"]),
    ]:
        ours, theirs = (run(kind, url, options, words) for url in (flotilla, reference))
        assert ours == theirs and len(ours) > 2, f"promtool query {kind} prints {ours} instead of {theirs}"


def check_grafana(url: str) -> None:
    """The health check, the metrics browser, a template variable and a panel."""
    span = {"start": START, "end": END}
    for method in ("POST", "GET"):
        assert data(url, method, "query", {"query": "1+1", "time": 4}) == {"resultType": "scalar", "result": [4, "2"]}
        assert data(url, method, "query_exemplars", {"query": f"{PREFIX}up", **span}) == []
        assert {"__name__", "room"} <= set(data(url, method, "labels", {"limit": 40000, **span}))
        assert len(data(url, method, "series", {"match[]": '{__name__!=""}', "limit": 40000, **span})) > 50
    build = data(url, "GET", "status/buildinfo", {})
    assert build["version"].startswith("3.") and "features" not in build, "Grafana would take the server for Mimir"
    assert data(url, "GET", "metadata", {"limit": 40000}) == {}
    assert "groups" in data(url, "GET", "rules", {})
    assert f"{PREFIX}cpu" in data(url, "GET", "label/__name__/values", {"limit": 40000, **span})
    status, body = call(url, "GET", "label/mode/values", {"match[]": f"{PREFIX}cpu", "limit": 2, **span})
    assert (status, body["data"], body["warnings"]) == (200, ["idle", "system"], ["results truncated due to limit"]), body
    # A result of this size is streamed.
    panel = {"query": f"{PREFIX}cpu", "start": START + 10, "end": END, "step": "0.5", "timeout": "60s"}
    assert [len(series["values"]) for series in data(url, "POST", "query_range", panel)["result"]] == [4781] * 18


def check_prometheus_3(url: str) -> None:
    """UTF-8 names and `limit`, which Prometheus 2 lacks, and that the newest sample is visible at once."""
    name = f"{PREFIX}.http.requests"
    lines = "".join(f'{{"{name}", "status.code"="{code}"}} 7\n' for code in (200, 404))
    fetch("POST", f"{url}/import", lines.encode(), {"Content-Type": "text/plain"})
    assert data(url, "GET", "label/U__status_2e_code/values", {"match[]": f'{{"{name}"}}'}) == ["200", "404"]
    status, body = call(url, "POST", "query", {"query": name, "limit": 1})
    assert (status, len(body["data"]["result"]), len(body["warnings"])) == (200, 1, 1), body
    for parameters, expected in [
        ({"query": "1", "stats": "all"}, (400, "bad_data")),
        ({"query": "vector(1)[100y:1ms]"}, (422, "execution")),
        ({"query": "quantile_over_time(0.5, vector(time())[1d:1s])[1d:1s]", "timeout": "50ms"}, (503, "timeout")),
    ]:
        # Four fill all slots, so the query after them would fail if they kept running beyond their timeout.
        for _ in range(4):
            status, body = call(url, "GET", "query", parameters)
            assert (status, body["errorType"]) == expected, body
    data(url, "GET", "query", {"query": "1"})


def main(flotilla: str) -> None:
    with prometheus() as reference:
        headers = {"Content-Type": "application/x-protobuf", "Content-Encoding": "snappy"}
        for url in (flotilla, reference):
            fetch("POST", f"{url}/api/v1/write", remote_write_body(), headers)
        compare(flotilla, reference)
        check_promtool(flotilla, reference)
    check_grafana(flotilla)
    check_prometheus_3(flotilla)
    print("promql: promtool and Grafana's requests work")


if __name__ == "__main__":
    main(sys.argv[1])
