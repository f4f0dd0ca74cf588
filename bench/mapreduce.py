#!/usr/bin/env python3
"""Word count on a large text: flotilla's built-in function and streaming programs against coreutils pipelines and DuckDB, in turns.

    pip install duckdb                                   # left out where it is not there
    bench/mapreduce.py target/release/flotilla           # 1 GiB of text, three rounds
    bench/mapreduce.py target/release/flotilla --rounds 1 --kill-every 10

The script generates the text from a seed in a temporary directory. All processes listen on loopback and stop at the end. It
checks that all results agree.
"""

from __future__ import annotations

import argparse
import hashlib
import importlib.util
import json
import os
import random
import resource
import shutil
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from comparison.records import emit
from harness import Cluster, cpu_seconds, fetch

PORT = 7600
BLOCK_BYTES = 32 << 20
WORDS_OF_A_LINE = 12
VOCABULARY = 200_000

MAPPER = """\
import sys
for line in sys.stdin:
    for word in line.split():
        print(word, 1, sep="\\t")
"""

REDUCER = """\
import sys
last, total = None, 0
for line in sys.stdin:
    word, count = line.rstrip("\\n").split("\\t", 1)
    if word != last:
        if last is not None:
            print(last, total, sep="\\t")
        last, total = word, 0
    total += int(count)
if last is not None:
    print(last, total, sep="\\t")
"""

DUCKDB = """\
import duckdb, os, sys
text, out, memory = sys.argv[1:]
con = duckdb.connect(config={"threads": os.cpu_count(), "memory_limit": memory})
con.execute(f\"\"\"
COPY (SELECT word, count(*) FROM (
    SELECT unnest(string_split(line, ' ')) AS word
    FROM read_csv('{text}', columns={{'line': 'VARCHAR'}}, header=false, delim='\\x01', quote='', escape='', auto_detect=false)
) GROUP BY word) TO '{out}' (FORMAT csv, DELIMITER '\\t', HEADER false, QUOTE '')\"\"\")
"""


def make_text(path: Path, size: int, seed: int) -> None:
    """Generates words with natural-language frequencies: a few very common ones, and a long tail."""
    rng = random.Random(seed)
    letters = "etaoinshrdlucmfwypvbgkjqxz"
    words = ["".join(rng.choices(letters, k=rng.choice((2, 3, 4, 5, 6, 7, 9, 12)))) for _ in range(VOCABULARY)]
    weights = [1 / (rank + 3) for rank in range(VOCABULARY)]
    drawn = rng.choices(words, weights, k=BLOCK_BYTES // 5)
    lines = [" ".join(drawn[at : at + WORDS_OF_A_LINE]) for at in range(0, len(drawn), WORDS_OF_A_LINE)]
    with path.open("w") as text:
        written = block = 0
        while written < size:
            rng.shuffle(lines)
            for at in range(0, len(lines), 50):
                piece = "\n".join(lines[at : at + 50]) + f" b{block}n{at}\n"
                written += text.write(piece)
                if written >= size:
                    break
            block += 1


class Site(Cluster):
    """Three nodes and two workers, each a process; or one node with a worker in it."""

    def __init__(self, flotilla: Path, injects_faults: bool) -> None:
        super().__init__(flotilla, {"http": PORT + 1, "peer": PORT + 11}, size=3 if injects_faults else 1)
        self.environment = {**os.environ, "TMPDIR": str(self.folder), "FLOTILLA_NODES": ",".join(self.addresses("http"))}
        # Otherwise one write per word would dominate the measurement.
        self.environment.pop("PYTHONUNBUFFERED", None)

    def start_all(self) -> None:
        # SIGTERM lets a worker end its tasks' programs.
        options = {"env": self.environment, "stop_signal": signal.SIGTERM}
        if len(self.ids) == 1:
            self.start_dev(**options)
        else:
            self.start_nodes(**options)
            self.workers = [self.start(self.binary, "worker", "--slots", "1", "--folder", self.folder, **options) for _ in range(2)]

    def kill(self, deaths: int) -> None:
        """Kills a worker and starts another; the second time, also the node that drives the jobs."""
        self.workers[deaths % 2].restart()
        if deaths == 2:
            for node in self.ids:
                parts = json.loads(fetch("GET", self.url("/v1/services", node)))["parts"]
                if any(part["name"] == "coordinator" and part["state"] == "running" for part in parts):
                    self.nodes[node].restart()
                    print(f"node {node}, which drove the job, was killed", file=sys.stderr)
                    break

    def spent(self) -> float:
        """CPU seconds used so far by these processes and all finished commands."""
        used = resource.getrusage(resource.RUSAGE_CHILDREN)
        return used.ru_utime + used.ru_stime + sum(cpu_seconds(process.pid, with_reaped_children=True) for process in self.processes)


class Timing(NamedTuple):
    """A command's duration in seconds. The CPU time of killed processes is not counted."""

    time: float
    processors: float


def shell(command: str, site: Site, kill_every: float | None) -> Timing:
    """Runs a command, and kills workers meanwhile if requested."""
    began, before, deaths = time.monotonic(), site.spent(), 0
    process = subprocess.Popen(
        ["bash", "-o", "pipefail", "-c", command], cwd=site.folder, env=site.environment, stdout=subprocess.DEVNULL
    )
    while True:
        try:
            code = process.wait(kill_every)
            break
        except subprocess.TimeoutExpired:
            deaths += 1
            site.kill(deaths)
    if code != 0:
        sys.exit(f"failed with {code}: {command}")
    if deaths:
        print(f"{deaths} workers were killed", file=sys.stderr)
    return Timing(time.monotonic() - began, site.spent() - before)


def digest(counts: Path, is_uniq: bool) -> str:
    """An order-independent checksum of a result file or directory."""
    files = sorted(counts.glob("part-*")) if counts.is_dir() else [counts]
    turned = """ | awk '{ print $2 "\\t" $1 }'""" if is_uniq else ""
    command = f"cat {' '.join(map(str, files))}{turned} | LC_ALL=C sort"
    return hashlib.sha256(subprocess.run(command, shell=True, check=True, capture_output=True).stdout).hexdigest()


def main() -> None:
    """Generates the text, starts a cluster and runs all contenders."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("flotilla", type=Path)
    parser.add_argument("--mib", type=int, default=1024, help="how long the text is")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--memory", default="4G", help="what sort and DuckDB may use")
    parser.add_argument("--kill-every", type=float, metavar="SECONDS", help="have workers die, and a node once")
    args = parser.parse_args()
    with Site(args.flotilla, injects_faults=args.kill_every is not None) as site:
        make_text(site.folder / "text", args.mib << 20, args.seed)
        for program, source in (("mapper.py", MAPPER), ("reducer.py", REDUCER), ("duck.py", DUCKDB)):
            (site.folder / program).write_text(source)
        site.start_all()
        measure(args, site)


def measure(args: argparse.Namespace, site: Site) -> None:
    """Runs the contenders in turns, and prints a row for each."""
    sort = f"LC_ALL=C sort --parallel={os.cpu_count()} -S {args.memory} -T {site.folder}"
    split = "LC_ALL=C tr -s '[:space:]' '\\n'"
    run = f"{site.binary} mapreduce run --input text --output out"
    own = {
        "flotilla wordcount": f"{run} wordcount",
        "flotilla streaming": f"{run} --map 'python3 mapper.py' --reduce 'python3 reducer.py'",
    }
    others = {
        "tr, sort, uniq -c": f"{split} <text | {sort} | uniq -c >out",
        "cat, map, sort, reduce": f"cat text | python3 mapper.py | {sort} | python3 reducer.py >out",
    }
    if importlib.util.find_spec("duckdb"):
        others["DuckDB"] = f"{sys.executable} duck.py text out {args.memory}B"
    timings: dict[str, list[Timing]] = {name: [] for name in (*own, *others)}
    results: dict[str, str] = {}
    for _ in range(args.rounds):
        for row, command in (own | others).items():
            timings[row].append(shell(command, site, args.kill_every if row in own else None))
            out = site.folder / "out"
            results[row] = digest(out, is_uniq="uniq" in row)
            shutil.rmtree(out) if out.is_dir() else out.unlink()
            print("{:8.1f} s, {:8.1f} s of the processors  {}".format(*timings[row][-1], row), file=sys.stderr)
    if len(set(results.values())) != 1:
        sys.exit(f"the results differ: {results}")
    print("| | seconds | from | to | of the processors |\n|---|---|---|---|---|")
    for row, row_timings in timings.items():
        for timing in row_timings:
            emit(program=row, seconds=timing.time, cpu_s=timing.processors)
        seconds = [one.time for one in row_timings]
        processors = statistics.median(one.processors for one in row_timings)
        print(f"| {row} | {statistics.median(seconds):.1f} | {min(seconds):.1f} | {max(seconds):.1f} | {processors:.1f} |")


if __name__ == "__main__":
    main()
