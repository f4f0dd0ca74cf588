"""Web pages, files, the log and MapReduce, each beside the program that is usual for it."""

from __future__ import annotations

from ..markdown import compared, extent, paragraphs, spread, table
from ..programs import HAPROXY, NATS, NGINX, SEAWEEDFS, WRK
from ..records import Records
from ..section import Run, Section


def render_serving(records: Records) -> str:
    rows = [[name, *compared(each, "per_second")] for name, each in records.where(run="default").by("workload")]
    name = "web server, 100 KiB, beside nginx"
    rows.append([f"{name}, `worker_threads=1`", *compared(records.where(run="one", workload=name), "per_second")])
    return table("Workload | flotilla/s | Peer/s | Ratio (range)", rows)


def render_files(records: Records) -> str:
    rows = [
        ["put of 4 KiB, 16", *compared(records, "puts of 4 KiB a second", "/s")],
        ["get of 4 KiB, 16", *compared(records, "gets of 4 KiB a second", "/s")],
        ["put of 1 MiB, 8", *compared(records, "puts of 1 MiB a second", "/s")],
        ["get of 1 MiB, 8", *compared(records, "gets of 1 MiB a second", "/s")],
        ["put of 1 GiB, 1", *compared(records, "put of * MiB, MiB/s", " MiB/s")],
        ["get of 1 GiB, 1", *compared(records, "get of * MiB, MiB/s", " MiB/s")],
        ["listing 10,000 keys (one round)", *compared(records, "listing * keys, ms", " ms")],
    ]
    own = records.where(server="flotilla").values
    upload = [
        ["the largest growth of a node's memory", spread(own("largest growth *"), " MiB")],
        ["its rate, as a share of a third of `dd conv=fsync`", spread(own("put, as a share *"))],
        ["p99 of key/value puts without it", spread(own("key/value put p99, idle, ms"), " ms")],
        ["their p99 during it", spread(own("key/value put p99 during a put, ms"), " ms")],
        ["its rate beside them", spread(own("put beside key/value puts, MiB/s"), " MiB/s")],
    ]
    return paragraphs(
        table("Operation, requests in flight | flotilla | SeaweedFS | Ratio (range)", rows),
        table("A put of 1 GiB | flotilla (range)", upload),
    )


def render_log(records: Records) -> str:
    rows = [
        ["produce, batches of 960", *compared(records, "produce in batches of 960, MiB/s", " MiB/s")],
        ["produce, batches of 15", *compared(records, "produce in batches of 15, MiB/s", " MiB/s")],
        ["consume", *compared(records, "consume, MiB/s", " MiB/s")],
        ["one record", *compared(records, "single produce, median ms", " ms")],
        ["gap after `kill -9` of the leader", *compared(records, "failover, s", " s")],
    ]
    return paragraphs(
        table("Operation | flotilla | NATS | Ratio (range)", rows),
        f"One record takes {spread(records.values('produce / put'))} times as long as a put, and large batches reach "
        f"{spread(records.values('produce / upload'))} of a file upload's rate.",
    )


def render_log_memory(records: Records) -> str:
    sizes = [size for tenth in range(3, 11) for size in records.where(tenth=tenth).values("resident_mib")]
    return (
        "While 10 GiB pass through a topic that retains 256 MiB, "
        f"each node takes {extent(sizes, ' MiB')} from the third GiB on."
    )


def render_mapreduce(records: Records) -> str:
    rows = (
        [program, spread(each.values("seconds"), " s"), spread(each.values("cpu_s"), " s")]
        for program, each in records.by("program")
    )
    return table("Counting the words of 1 GiB | Time | CPU time", rows)


SERVING = "bench/serving.py BINARY --rounds <3|1> --seconds <4|1>"
ROUNDS = "--rounds <3|1> --budget 900 <|--seconds 0.3 --large-mib 8>"

SECTIONS = [
    Section(
        "serving",
        4,
        [Run(SERVING, "default"), Run(f"{SERVING} --set worker_threads=1", "one")],
        render_serving,
        [NGINX, HAPROXY, WRK],
    ),
    Section(
        "files",
        5,
        [
            Run(
                "bench/files/compare.py BINARY --weed $(which weed) --parts large small medium listing latency "
                f"{ROUNDS} <|--keys 100>"
            )
        ],
        render_files,
        [SEAWEEDFS],
    ),
    Section(
        "log",
        4,
        [
            Run(
                f"bench/log/compare.py BINARY --nats $(which nats-server) --parts latency chunks throughput failover {ROUNDS}"
            )
        ],
        render_log,
        [NATS],
    ),
    Section("log-memory", 8, [Run("bench/log/compare.py BINARY --parts memory <|--gib 0.02>")], render_log_memory),
    Section("mapreduce", 20, [Run("bench/mapreduce.py BINARY --rounds 1 <|--mib 1>")], render_mapreduce),
]
