"""What running a cluster costs: failures, idle nodes, checks, backups, restarts and moves, and a few single figures."""

from __future__ import annotations

from ..markdown import extent, median, number, ratio, spread, table
from ..records import Records
from ..section import LocalCluster, Run, Section


def render_failover(records: Records) -> str:
    failures = {"SIGKILL": "its process is killed", "SIGSTOP": "it falls silent"}
    rows = ([failures[name], spread(each.values("pause_ms"), " ms")] for name, each in records.by("signal"))
    return table("The leader fails | Writes resume after (range)", rows)


def render_idle(records: Records) -> str:
    names = ("switches_per_s", "resident_mib", "program_mib")
    rows = (
        [process, spread(each.values("cpu_percent"), "%"), *(median(each.values(name)) for name in names)]
        for process, each in records.by("process")
    )
    return table("Idle | Share of one CPU (range) | Context switches/s | Resident MiB | Of those, its program", rows)


def render_chunks(records: Records) -> str:
    figures = {
        "First check of all slots, on all nodes at once": ("first_check_s", " s"),
        "A census, which pauses for three quarters of this time": ("census_s", " s"),
        "CPU time of all nodes for both": ("cpu_s", " s"),
        "Peak memory of a node before both": ("peak_before_mib", " MiB"),
        "The same after both": ("peak_after_mib", " MiB"),
        "From the start of an empty disk's count to its true total": ("counted_s", " s"),
        "Ready after SIGTERM or SIGKILL": ("ready_s", " s"),
    }
    runs = dict(records.by("run"))
    rows = (
        [name, *(extent(run.values(field), unit) for run in runs.values())] for name, (field, unit) in figures.items()
    )
    return table(" | ".join(["Chunks", *runs]), rows)


def render_restore(records: Records) -> str:
    backup, restore = (records.where(verb=verb).values for verb in ("backup", "restore"))
    return (
        f"A restore of 256 MiB into a new cluster runs at {median(restore('mib_per_s'), ' MiB/s')}, which is "
        f"{ratio(restore('mib_per_s'), backup('mib_per_s'))} times the rate of an idle backup in the same rounds. "
        f"A key costs the command {median(restore('command_cpu_us'), ' µs')} of CPU time, and the three nodes "
        f"together {median(restore('nodes_cpu_us'), ' µs')}."
    )


def render_point_growth(records: Records) -> str:
    def cells(title: str, points: Records) -> list[str]:
        stored = median([size / 1024 for size in points.values("stored_bytes")], " KiB")
        return [title, spread(points.values("duration_ms"), " ms"), stored, extent(points.values("pause_ms"), " ms")]

    return table("Cluster | Time | Stored | Pause of writes", (cells(*each) for each in records.by("title")))


def render_point_cost(records: Records) -> str:
    def cells(interval: str, rounds: Records) -> list[str]:
        column = rounds.values
        costs = [spread(column("cost_percent"), "%"), median(column("recorder_cpu_percent"), "%")]
        times = [median(column("duration_ms"), " ms"), extent(column("pause_ms"), " ms")]
        return [f"{median(column('changes'))}, {interval}", *costs, *times]

    header = "Changed keys in a point | Cost in puts | The recorder's part | Time | Pause of writes"
    return table(header, (cells(*each) for each in records.by("run")))


def render_backup(records: Records) -> str:
    def cells(mib: int, rounds: Records) -> list[str]:
        rates = [spread(rounds.values(name), " MiB/s") for name in ("idle", "loaded")]
        return [f"{mib} MiB", *rates, ratio(rounds.values("p99_beside_ms"), rounds.values("p99_alone_ms"))]

    header = "Backup of keys | Idle cluster | Beside 1,000 puts/s | Their p99, against that without it"
    return table(header, (cells(*each) for each in records.by("mib")))


def render_console(records: Records) -> str:
    slowest, first = number(max(records.values("median_ms"))), median(records.where(path="/").values("first_ms"))
    return (
        f"**Console pages** take the node at most {slowest} ms with a thousand each of services, schedules, topics "
        f"and buckets (medians of five), and the first Overview {first} ms."
    )


def render_watchers(records: Records) -> str:
    one, many = (median(records.where(run=run).values("p50_ms"), " ms") for run in ("one", "many"))
    idle = median([size / 1024 for size in records.values("bytes_each")], " KiB")
    return (
        f"**Watchers** see a change after {one} with one watcher, and after {many} with 1,000. "
        f"An idle watcher takes {idle}."
    )


def render_transactions(records: Records) -> str:
    one, two = (ratio(records.values(name), records.values("put_ms")) for name in ("one_shard_ms", "two_shards_ms"))
    return f"**Transactions** within one shard take {one} times as long as a put, and those across two {two} times."


def render_move(records: Records) -> str:
    def cells(rate: str, run: Records) -> list[str]:
        moves = run.where(kind="move").values
        p99 = (run.where(name=f"reads of other shards {when}").values("p99_ms") for when in ("at rest", "during moves"))
        return [rate, spread(moves("seconds"), " s"), f"{number(max(moves('gap_max_ms')))} ms", *map(median, p99)]

    header = "Moving a shard of 256 MiB | Time | Longest gap between writes | p99 ms of other shards' reads, before | During it"
    return table(header, (cells(*each) for each in records.by("run")))


def render_rolling(records: Records) -> str:
    stages = records.where(kind="row").values
    return (
        f"**Rolling restarts** and new certificates with 50 clients: {sum(stages('failed')):,} of "
        f"{sum(stages('operations')):,} operations fail, and the slowest takes {number(max(stages('max_ms')))} ms."
    )


def move(rate_mib: int) -> Run:
    sizes = "--shard-mib <256|1> --moves <3|1> --rest-seconds <30|1>"
    cluster = LocalCluster(("groups=2",), (f"shard throttle --moves-max 4 --copy-bytes-per-second {rate_mib}MiB",))
    return Run(f"flotilla bench move {sizes}", f"at {rate_mib} MiB/s", cluster)


CENSUS = "bench/chunks/census.py BINARY <|--seconds 2>"
POINTS = "bench/restore_points.py puts BINARY <|--keys 1000>"
WATCH = "flotilla bench watch --seconds <10|1>"

SECTIONS = [
    Section("failover", 2, [Run("bench/failover.py BINARY --rounds <10|1>")], render_failover),
    Section("idle", 8, [Run("bench/idle.py BINARY <|--rounds 1 --seconds 1 --groups 2>")], render_idle),
    Section(
        "chunks",
        14,
        [Run(f"{CENSUS} --chunks <100000|10000>", "100,000"), Run(f"{CENSUS} --chunks <1000000|10000>", "1,000,000")],
        render_chunks,
    ),
    Section("restore", 2, [Run("bench/restore.py BINARY --rounds <3|1> <|--mib 1>")], render_restore),
    Section(
        "point-growth",
        3,
        [Run("bench/restore_points.py growth BINARY --rounds <6|1> <|--keys 1000 --every 2>")],
        render_point_growth,
    ),
    Section(
        "point-cost",
        8,
        [
            Run(f"{POINTS} --rounds <4|1> --every <10|3>", "every 10 s"),
            Run(f"{POINTS} --rounds <2|1> --every <60|3> --hot-keys <100000|2000>", "every minute"),
        ],
        render_point_cost,
    ),
    Section(
        "backup",
        7,
        [Run(f"bench/backup.py BINARY --mib {mib} <|--rounds 1 --seconds 1>") for mib in ("<64|1>", "<256|2>")],
        render_backup,
    ),
    Section("console", 1, [Run("bench/console.py BINARY <|--count 250>")], render_console),
    Section(
        "watchers",
        1,
        [
            Run(f"{WATCH} --watchers 1", "one", LocalCluster()),
            Run(f"{WATCH} --watchers <1000|10>", "many", LocalCluster()),
            Run(f"{WATCH} --watchers 1 --idle <1000|10>", "idle", LocalCluster()),
        ],
        render_watchers,
    ),
    Section(
        "transactions",
        1,
        [Run("flotilla bench agree --count <500|10> --seconds 1", cluster=LocalCluster(("groups=2",)))],
        render_transactions,
    ),
    Section("move", 6, [move(8), move(16)], render_move),
    Section("rolling", 1, [Run("flotilla bench rolling --clients <50|2> --seconds <10|1>")], render_rolling),
]
