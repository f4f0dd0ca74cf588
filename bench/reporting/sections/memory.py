"""Data that exceeds the nodes' memory, many keys, and leaks."""

from __future__ import annotations

from ..markdown import extent, median, ratio, spread, table
from ..programs import FIO
from ..records import Records
from ..section import Run, Section


def against_baseline(records: Records) -> str:
    return ratio(records.values("ours"), records.values("baseline"))


def render_values(records: Records) -> str:
    def cells(comparison: str, unit: str, baseline: str) -> list[str]:
        rounds = records.where(comparison=comparison)
        return [median(rounds.values("ours"), unit), f"{against_baseline(rounds)} {baseline}"]

    from_files = median(records.values("from_files_percent"), "%")
    rows = [
        [
            "peak memory of a node, through a rolling restart and a disk replacement",
            median(records.values("peak_mib"), " MiB"),
            f"the limit of {median(records.values('limit_mib'))}",
        ],
        [
            "gets of 10,000 hot keys",
            *cells("hot gets/s, and in memory", "/s", "of a cluster with the same limit that holds only those"),
        ],
        [
            f"gets of all keys, with the page cache dropped; {from_files} read from files",
            *cells("cold gets/s, and fio", "/s", "of `fio`'s direct random reads from the same files"),
        ],
        [
            "p99 of 2,000 puts/s that each evict a value",
            *cells("p99 ms of puts, and in memory", " ms", "times that of the small cluster"),
        ],
        [
            "from a node's start until it is ready, with the page cache dropped",
            spread(records.values("ready_s"), " s"),
            "",
        ],
        [
            "the same with an empty disk",
            median(records.values("rebuilt_s"), " s"),
            "60 s until the old disk counts as dead",
        ],
    ]
    return table("Figure | Result | Compared with", rows)


def render_keys(records: Records) -> str:
    def cells(keys: int, each: Records) -> list[str]:
        start = [spread(each.values("ready_s"), " s"), extent(each.values("anonymous_mib"), " MiB")]
        return [f"{keys:,}", against_baseline(each), *start]

    header = "Keys | Puts, against 10,000 keys | From the start until ready | Memory then"
    return table(header, (cells(*each) for each in records.by("keys")))


def render_churn(records: Records) -> str:
    rows = (
        [
            name,
            *(extent(records.where(sixth=sixth).values(field), " MiB") for field in ("anonymous_mib", "allocated_mib")),
        ]
        for sixth, name in ((3, "20 to 30"), (6, "50 to 60"))
    )
    return table("Minutes | The nodes' median anonymous memory | Of that, allocated", rows)


ROUNDS = "<|--rounds 1 --seconds 1>"

SECTIONS = [
    Section(
        "large-values",
        15,
        [Run(f"bench/memory.py BINARY values {ROUNDS} <|--gib 0.3>")],
        render_values,
        [FIO],
    ),
    Section("many-keys", 15, [Run(f"bench/memory.py BINARY keys {ROUNDS} <|--keys 20000>")], render_keys),
    Section("churn", 61, [Run("bench/churn.py BINARY --rate 1.3 <|--minutes 0.1>")], render_churn),
]
