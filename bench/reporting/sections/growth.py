"""How the costs of puts and gets change with one parameter of the cluster."""

from __future__ import annotations

from .. import plot
from ..markdown import mebibytes, median, paragraphs, ratio, spread, table
from ..programs import ETCD
from ..records import Records
from ..runner import REPORT
from ..section import LocalCluster, Run, Section
from .coordination import peers

PLOT = "../images/growth.svg"
SERIES = {"data-set": "keys", "value-size": "bytes in a value", "clients": "in flight"}
COLUMNS = {
    "Puts/s": "puts.ops_per_s",
    "µs per put": "puts.cpu_us_per_op",
    "Gets/s": "gets.ops_per_s",
    "µs per get": "gets.cpu_us_per_op",
    "MiB": "memory_peak_bytes",
}


def columns(point: Records) -> list[list[float]]:
    return [mebibytes(point.values(name)) if "bytes" in name else point.values(name) for name in COLUMNS.values()]


def render_growth(records: Records) -> str:
    rows = [
        [f"{SERIES.get(series, series)}: {at:,}", *map(median, columns(point))]
        for series, points in records.where(kind="row").by("series")
        for at, point in points.by("at")
    ]
    skipped = [
        f"The point with {point['at']:,} {SERIES.get(point['series'], point['series'])} was {point['why']}."
        for point in records.where(kind="left-out").records
    ]
    image = f"![CPU time per operation as each parameter grows]({PLOT})"
    return paragraphs(table(" | ".join(["Parameter", *COLUMNS]), rows), *skipped, image)


def plot_growth(records: Records) -> str:
    return plot.arrange(records.values("html")[0], "CPU time of all nodes", ["put", "get"])


def render_pair(records: Records) -> str:
    """Two points of one series, which alternate."""
    points = records.where(kind="row")
    [series] = points.distinct("series")
    (few, small), (many, large) = ((at, columns(point)) for at, point in points.by("at"))
    rows = [[f"{few:,}", *map(median, small)], [f"{many:,}", *map(median, large)]]
    rows.append(["ratio (range)", *map(ratio, large, small)])
    return table(" | ".join([SERIES.get(series, series).capitalize(), *COLUMNS]), rows)


def render_settings(records: Records) -> str:
    """Compares each cluster with the first."""
    (_, first), *_ = clusters = records.by("run")
    rows = []
    for workload in first.distinct("workload"):
        base = first.where(workload=workload)
        for label, runs in clusters:
            own, cells = runs.where(workload=workload), [workload, label]
            for name in ("ops_per_s", "p50_ms"):
                cells += [median(own.values(name)), "" if runs is first else ratio(own.values(name), base.values(name))]
            rows.append(cells)
    return table("Operation | Nodes | Per second | Ratio (range) | Median ms | Ratio (range)", rows)


def render_put_path(records: Records) -> str:
    single_us = [ms * 1e3 for ms in records.where(run="single", kind="row", server="flotilla").values("p50_ms")]
    floor_us = records.where(kind="machine").values("replicated_us")
    rows = [
        ["a single put", spread(single_us, " µs")],
        ["a write by three threads that only send and sync", spread(floor_us, " µs")],
        ["their ratio", ratio(single_us, floor_us)],
    ]
    for in_flight, each in records.where(run="syncs").by("in_flight"):
        rows.append([f"syncs per put with {in_flight:,} in flight", median(each.values("syncs_per_op"))])
    return table("Figure | Median (range)", rows)


def load(flags: str, label: str, cluster: LocalCluster) -> Run:
    return Run(f"flotilla bench load {flags} --keys <10000|100> --seconds <5|1>", label, cluster)


def pair(series: str, flags: str) -> Run:
    return Run(f"flotilla bench growth --series {series} {flags} --seconds <3|1>")


POINTS = (
    "--keys <10000,100000,1000000,10000000|100,1000> --value-bytes <400,4000,40000,400000,4000000|16,32>"
    " --groups <1,6,64,640|1,2> --clients <40,400,4096,40960|1,4> --watchers <100,1000,10000|1,4>"
    " <|--series data-set>"
)
ONE_THREAD = ("worker_threads=1",)

SECTIONS = [
    Section(
        "growth",
        12,
        [Run(f"flotilla bench growth --seconds <3|1> {POINTS} --html {REPORT}")],
        render_growth,
        plots={PLOT: plot_growth},
    ),
    Section("groups", 2, [pair("groups", "--groups <1,64|1,2>")] * 3, render_pair),
    Section("keys", 2, [pair("data-set", "--keys <10000,100000|100,1000>")] * 3, render_pair),
    Section(
        "tls",
        2,
        [
            load("--workloads put,get --in-flight 64", "plaintext", LocalCluster(ONE_THREAD)),
            load("--workloads put,get --in-flight 64", "TLS and tokens", LocalCluster(ONE_THREAD, is_secure=True)),
        ]
        * 3,
        render_settings,
    ),
    Section(
        "threads",
        2,
        [
            load("--workloads put,get --in-flight 1", "default", LocalCluster()),
            load("--workloads put,get --in-flight 1", "one thread each", LocalCluster(ONE_THREAD)),
        ]
        * 3,
        render_settings,
    ),
    Section(
        "put-path",
        1,
        [
            *[peers("--workloads put --in-flight 1", "single", rounds=1)] * 3,
            load("--workloads put --in-flight 64,1024", "syncs", LocalCluster(ONE_THREAD)),
        ],
        render_put_path,
        [ETCD],
    ),
]
