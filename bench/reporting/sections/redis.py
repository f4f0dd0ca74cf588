"""Beside Valkey and Redis."""

from __future__ import annotations

from ..markdown import both, compared, table
from ..programs import REDIS, VALKEY
from ..records import Records
from ..section import Run, Section

WRITES = "set,64,1 incr,64,1 lpush,64,1 hset,64,1"


def valkey(workloads: str, nodes: int, requests: int, flags: str = "") -> Run:
    sizes = f"--requests <{requests}|640> <|--rounds 1 --keys 512>"
    return Run(f"bench/valkey.py BINARY <{workloads}|incr,4,1> --nodes {nodes} {flags} {sizes}")


def render_valkey(records: Records) -> str:
    rows = []
    for nodes, of_size in records.by("nodes"):
        for command, of_command in of_size.by("command"):
            for pipeline, each in of_command.by("pipeline"):
                name = command.upper() + (f", pipeline of {pipeline}" if pipeline > 1 else "")
                rows.append([name, str(nodes), *compared(each, "per_second"), both(each, "cpu_us")])
    return table("Command | Nodes | flotilla/s | Valkey/s | Ratio (range) | CPU µs of each", rows)


def render_pops(records: Records) -> str:
    rows = ([f"`{command}`", *compared(each, "ms", " ms")] for command, each in records.by("command"))
    return table("Popping 10,000 items | flotilla | Redis | Ratio (range)", rows)


def render_pubsub(records: Records) -> str:
    rows = ([str(count), *compared(each, "per_second")] for count, each in records.by("subscribers"))
    return table("Subscribers | flotilla, deliveries/s | Redis, deliveries/s | Ratio (range)", rows)


SECTIONS = [
    Section(
        "valkey",
        7,
        [valkey(f"get,64,1 {WRITES} set,64,16", 1, 40_000), valkey(WRITES, 3, 20_000)],
        render_valkey,
        [VALKEY],
    ),
    # valkey-benchmark's time includes its handshakes, so these runs are longer.
    Section(
        "valkey-secure",
        18,
        [valkey(WRITES, 1, 200_000, "--secure"), valkey(WRITES, 3, 100_000, "--secure")],
        render_valkey,
        [VALKEY],
    ),
    Section("pops", 1, [Run("bench/redis_counts.py BINARY --rounds <9|1>")], render_pops, [REDIS]),
    Section(
        "pubsub",
        4,
        [Run("bench/talk.py BINARY --rounds <7|1> --deliveries <1000000|1000> <|--clients 10 --seconds 0.1>")],
        render_pubsub,
        [REDIS],
    ),
]
