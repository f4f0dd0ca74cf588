"""Logs and metrics, beside rsyslog, VictoriaMetrics and Prometheus."""

from __future__ import annotations

from ..markdown import compared, median, paragraphs, ratio, sides, spread, table
from ..programs import PROMETHEUS, RSYSLOG, STRACE, VICTORIA_METRICS
from ..records import Records
from ..section import Run, Section

STEPS = {600: "10 minutes", 3600: "1 hour", 86_400: "1 day"}


def raft_logs(records: Records) -> str:
    size = median(records.values("MiB of Raft logs and keys, one replica"), " MiB")
    return f"Sizes leave out the Raft logs and keys, which take {size} per node."


def render_logs(records: Records) -> str:
    rows = [
        ["lines/s, plain TCP", *compared(records, "plain TCP, lines/s")],
        ["lines/s, RELP", *compared(records, "RELP, lines/s")],
        ["bytes per line, all replicas", *compared(records, "bytes per line, all replicas")],
        ["a rare word", *compared(records, "rare word, warm, ms", " ms")],
        ["the last 100 lines with a common word", *compared(records, "last * common word, warm, ms", " ms")],
    ]
    return paragraphs(table("2,000,000 lines | flotilla | rsyslog | Ratio (range)", rows), raft_logs(records))


def render_metrics(records: Records) -> str:
    rows = [
        ["samples/s, Graphite", *compared(records, "Graphite, samples/s")],
        ["samples/s, remote write", *compared(records, "remote write, samples/s")],
        ["bytes per sample, all replicas", *compared(records, "bytes per sample, all replicas")],
        ["one series", *compared(records, "one series, warm, ms", " ms")],
        ["`sum(rate())` of 1,000 series", *compared(records, "sum(rate()) of * series, warm, ms", " ms")],
    ]
    return paragraphs(table("1,500 series | flotilla | VictoriaMetrics | Ratio (range)", rows), raft_logs(records))


def render_prometheus(records: Records) -> str:
    main, rows = records.where(run="main"), []
    for step_s, name in STEPS.items():
        ours, theirs = sides(main.where(step_s=step_s), "ms")
        few, many = (records.where(run=run, step_s=step_s).values("ms") for run in ("few", "many"))
        rows.append([name, spread(ours), spread(theirs), ratio(many, few)])
    idle, peak = (median(main.where(server="flotilla").values(name)) for name in ("idle_mib", "peak_mib"))
    return paragraphs(
        table("Step | flotilla, ms (range) | Prometheus, ms (range) | flotilla, 3,000 against 300 series", rows),
        f"The queries raise the node's peak memory from {idle} to {peak} MiB.",
    )


COMPARE = "bench/telemetry/compare.py BINARY --rounds <3|1> --budget 1800"
QUERIES = "bench/long_queries.py BINARY --rounds <3|1> <|--days 0.25>"

SECTIONS = [
    Section(
        "logs",
        4,
        [Run(f"{COMPARE} --parts logs <|--lines 20000 --senders 2 --seconds 0.2>")],
        render_logs,
        [RSYSLOG, STRACE],
    ),
    Section(
        "metrics",
        4,
        [Run(f"{COMPARE} --parts metrics <|--counters 20 --hours 1>")],
        render_metrics,
        [VICTORIA_METRICS],
    ),
    Section(
        "prometheus",
        10,
        [
            Run(f"{QUERIES} --series <5000|10>", "main"),
            Run(f"{QUERIES} --series <300|5> --only flotilla", "few"),
            Run(f"{QUERIES} --series <3000|50> --only flotilla", "many"),
        ],
        render_prometheus,
        [PROMETHEUS],
    ),
]
