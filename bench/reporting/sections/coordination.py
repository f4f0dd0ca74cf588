"""Beside etcd and ZooKeeper."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ..markdown import both, compared, mebibytes, median, paragraphs, ratio, sides, table
from ..programs import ETCD, ZOOKEEPER
from ..records import Records
from ..section import Run, Section

NAMES = {
    "txn": "two-key transaction",
    "http-put": "plain HTTP put",
    "http-get": "plain HTTP get",
    "keep-alive": "lease renewal",
    "watch": "put with 100 watchers",
    "update": "Kubernetes' transaction",
}
ZOOKEEPER_NAMES = {"create": "create, below one parent", "get": "getData", "put": "setData"}


def peers(
    flags: str, label: str = "", rounds: int = 3, seconds: int = 3, keys: int = 10_000, peer: str = "etcd"
) -> Run:
    sizes = f"--rounds <{rounds}|1> --seconds <{seconds}|1> --keys <{keys}|{min(keys, 100)}>"
    return Run(f"flotilla bench peers --vs {peer} {flags} {sizes}", label)


def workloads(records: Records, names: Mapping[str, str]) -> Iterator[tuple[str, Records]]:
    for workload, of_workload in records.where(kind="row").by("workload"):
        for in_flight, rows in sorted(of_workload.by("in_flight")):
            yield f"{names.get(workload, workload)}, {in_flight:,}", rows


def rates(records: Records) -> str:
    def cells(name: str, rows: Records) -> list[str]:
        cpu = [both(rows, "cpu_us_per_op"), ratio(*sides(rows, "cpu_us_per_op"))]
        return [name, *compared(rows, "ops_per_s"), ratio(*sides(rows, "p99_ms")), *cpu]

    header = "Operation, requests in flight | flotilla/s | etcd/s | Ratio (range) | p99 ratio"
    return table(f"{header} | CPU µs of each | CPU ratio", (cells(*each) for each in workloads(records, NAMES)))


def peaks(records: Records) -> str:
    ours, theirs = sides(records.where(kind="memory"), "peak_bytes")
    return f"{median(mebibytes(ours))} and {median(mebibytes(theirs))} MiB"


def render_etcd(records: Records) -> str:
    memory = f"flotilla's three nodes and etcd's peak at {peaks(records.where(run='main'))}"
    sync = median(records.where(kind="machine").values("sync_us"), " µs")
    return paragraphs(rates(records), f"During the puts, gets and transactions, {memory}. A disk sync takes {sync}.")


def render_short_runs(records: Records) -> str:
    def cells(label: str, runs: Records) -> list[str]:
        puts = runs.where(kind="row", server="flotilla", workload="put")
        most = puts.where(in_flight=max(puts.values("in_flight")))
        return [label, peaks(runs), median(most.values("ops_per_s"))]

    header = "Two seconds each of puts and gets | Peaks of flotilla and etcd | flotilla's puts/s, 1,024 in flight"
    return table(header, (cells(*each) for each in records.by("run")))


def render_etcd_api(records: Records) -> str:
    main, listing = records.where(run="main"), records.where(run="list", kind="row")
    ours, theirs = map(mebibytes, sides(records.where(run="watch", kind="memory"), "peak_bytes"))
    rows = [
        ["list of 100,000 keys in pages of 500", *compared(listing, "p50_ms", " ms")],
        ["peak memory with 10,000 watchers", median(ours, " MiB"), median(theirs, " MiB"), ratio(ours, theirs)],
    ]
    return paragraphs(
        rates(main),
        table("Three nodes | flotilla | etcd | Ratio (range)", rows),
        f"After the rounds of the first table, flotilla's nodes and etcd's have peaked at {peaks(main)}.",
    )


def render_zookeeper(records: Records) -> str:
    rows = [
        [name, znodes, *compared(each, "ops_per_s"), peaks(run)]
        for znodes, run in records.by("run")
        for name, each in workloads(run, ZOOKEEPER_NAMES)
    ]
    header = (
        "Operation, requests in flight | Znodes | flotilla/s | ZooKeeper/s | Ratio (range) | Peak memory of the run"
    )
    return table(header, rows)


def render_pipelines(records: Records) -> str:
    places = {"one node": "one node, 200 of each", "follower": "a follower, 100 of each"}
    pipelines = {
        "alternating": "`setData` and `getData`",
        "watches": "with watches",
        "listings": "with listings",
        "syncs": "with `sync`s",
        "errors": "with failing writes",
    }
    rows = [
        [where, pipeline, *compared(records, f"{place}, {workload}, ms", " ms")]
        for place, where in places.items()
        for workload, pipeline in pipelines.items()
    ]
    return table("Where | Requests | flotilla | ZooKeeper | Ratio (range)", rows)


SHORT_RUN = peers("--workloads put,get --in-flight <64,1024|64>", "default", rounds=1, seconds=2)
PURGING_RUN = Run(f"MIMALLOC_PURGE_DELAY=10 {SHORT_RUN.command}", "`MIMALLOC_PURGE_DELAY=10`")
WATCHERS_RUN = peers("--etcd-endpoint --workloads watch --in-flight 1 --watchers <10000|10>", "watch", 1, keys=1)

SECTIONS = [
    Section(
        "etcd",
        7,
        [
            peers("--workloads put,get,txn --in-flight <1,64,1024|64>", "main"),
            peers("--workloads http-put,http-get,keep-alive,watch --in-flight 64", seconds=5),
        ],
        render_etcd,
        [ETCD],
    ),
    Section("etcd-secure", 3, [peers("--secure --workloads put,get --in-flight <1,64,1024|64>")], rates, [ETCD]),
    Section("etcd-keys", 2, [peers("--workloads put,get --in-flight 64", keys=100_000)], rates, [ETCD]),
    Section("etcd-memory", 2, [SHORT_RUN, PURGING_RUN] * 2, render_short_runs, [ETCD]),
    Section(
        "etcd-api",
        9,
        [
            peers("--etcd-endpoint --workloads put,get,update --in-flight <1,64|64>", "main", rounds=7),
            peers("--etcd-endpoint --workloads list --in-flight 1", "list", seconds=10, keys=100_000),
            *[WATCHERS_RUN] * 3,
        ],
        render_etcd_api,
        [ETCD],
    ),
    Section(
        "etcd-api-secure",
        4,
        [peers("--etcd-endpoint --secure --workloads put,get --in-flight <1,64|64>", rounds=7)],
        rates,
        [ETCD],
    ),
    Section(
        "zookeeper",
        5,
        [
            peers("--workloads create --in-flight 64", "10,000 at first", rounds=11, peer="zookeeper"),
            peers("--workloads get,put --in-flight 64", "10,000", rounds=5, peer="zookeeper"),
            peers("--workloads get --in-flight 64", "100,000", rounds=5, keys=100_000, peer="zookeeper"),
        ],
        render_zookeeper,
        [ZOOKEEPER],
    ),
    Section(
        "zookeeper-pipelines",
        2,
        [Run("bench/zookeeper_pipelines.py BINARY --rounds <3|1> --budget 900 <|--repeats 1>")],
        render_pipelines,
        [ZOOKEEPER],
    ),
]
