#!/usr/bin/env python3
"""Compares logs and metrics on three flotilla nodes with one rsyslog and one VictoriaMetrics server.

    apt-get install rsyslog rsyslog-relp victoria-metrics strace
    bench/telemetry/compare.py target/dist/flotilla
    bench/telemetry/compare.py target/dist/flotilla --parts logs --lines 200000 --rounds 1

The systems take turns on loopback, each with new servers in every round. The senders are spread over flotilla's nodes. The data is
seeded and encoded beforehand. A wrong count or result on either side fails the run. Sizes are allocated blocks, once they have settled;
flotilla's are those of its chunk files. A cold query follows a restart and the eviction of the data from the page cache.

logs     --lines of RFC 5424 stand for a day. rsyslog writes one uncompressed file with sync="on". strace shows that it then calls
         fdatasync on the file and fsync on its folder after every write. It gets batches of 8,192 lines and a buffer of 2 MiB.
  plain TCP  until all lines are readable. "Untuned" is rsyslog's default buffer of 4 KiB, with a tenth of the lines.
  RELP       acknowledged lines for --seconds, with 128 in flight per sender. rsyslog acknowledges a line from its memory queue, before
             it writes it. "After fsync" is rsyslog without a queue, which syncs each line first. flotilla always acknowledges after
             a majority's fsync. It has no such variants, so its figures repeat.
  searches   against `grep -F WORD FILE` and `tac FILE | grep -F -m 100 WORD`

metrics  --counters counters and half as many noisy gauges, with a sample every 15 s for --hours. VictoriaMetrics has its result cache
         off. It acknowledges samples from memory and writes them seconds later.
  Graphite      the first quarter of the samples, until they are queryable
  remote write  all samples in requests of 2,000, until they are queryable
  queries       over all hours, with a step of one minute
"""

from __future__ import annotations

import gc
import shutil
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

from comparison.rounds import Comparison, argument_parser
from logs_part import LogsPart
from metrics_part import MetricsPart

PARTS: dict[str, type[LogsPart | MetricsPart]] = {"logs": LogsPart, "metrics": MetricsPart}
SETTINGS = [
    # The nodes store nothing but the load, and do not throttle it.
    "services.logs.record_own=false",
    "services.metrics.record_own=false",
    "services.logs.sender_lines_per_second_max=100000000",
    # The files of merged segments are deleted at once.
    "chunks.grace_ms=1000",
]


def main() -> None:
    parser = argument_parser(__doc__)
    parser.set_defaults(budget=330)
    parser.add_argument("--parts", nargs="+", choices=list(PARTS), default=list(PARTS))
    parser.add_argument("--only", choices=["flotilla", "peer"], help="measure one side")
    parser.add_argument("--senders", type=int, default=9, help="connections that send at the same time")
    parser.add_argument("--lines", type=int, default=2_000_000)
    parser.add_argument("--counters", type=int, default=1000, help="rounded up to a multiple of 20")
    parser.add_argument("--hours", type=float, default=24)
    parser.add_argument("--rsyslogd", default=shutil.which("rsyslogd") or "/usr/sbin/rsyslogd")
    parser.add_argument("--victoria-metrics", default="victoria-metrics")
    options = parser.parse_args()
    options.set = SETTINGS + options.set
    deadline = time.monotonic() + options.budget
    for done, name in enumerate(options.parts):
        options.budget = (deadline - time.monotonic()) / (len(options.parts) - done)
        comparison = Comparison(options, ["flotilla", PARTS[name].peer])
        part = PARTS[name](options)
        # A collection that walks the data would count as the time of a query.
        gc.freeze()
        for _, side in comparison.turns():
            if options.only in (None, "peer" if side else "flotilla"):
                comparison.record(side, part.measure(is_peer=side == 1))
        comparison.print_medians()


if __name__ == "__main__":
    main()
