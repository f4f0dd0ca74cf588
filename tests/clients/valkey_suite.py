"""Runs Valkey's own tests against a node.

VALKEY_TESTS=CHECKOUT python valkey_suite.py FLOTILLA [--port PORT] [--nodes COUNT] [FILE...]

VALKEY_TESTS names a checkout of https://github.com/valkey-io/valkey at VERSION, which need not be built. Without it, the run is
skipped. It needs tclsh. The tests in valkey.left-out do not run. Those in valkey.failures run and must fail, so that list can only
shrink. All others must pass.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

from harness import Cluster, is_listening, tls_tunnel

VERSION = "7.2.7"
HERE = Path(__file__).resolve().parent

# The other files test Valkey's administration, persistence and replication.
TYPES = ["string", "incr", "hash", "set", "zset", "list", "list-3", "stream", "stream-cgroups"]
FILES = [f"type/{name}" for name in TYPES] + ["expire", "keyspace", "multi", "scan", "pubsub", "scripting", "functions"]
FILES += ["bitops", "bitfield", "sort", "geo", "hyperloglog", "dump"]

FILE_TIMEOUT_S = 3600


def read_list(name: str) -> list[str]:
    lines = (HERE / name).read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def run_file(checkout: str, port: int, file: str) -> tuple[Counter[str], list[str]]:
    """Returns the number of tests by outcome, and what differs from valkey.failures."""
    command = ["tclsh", HERE / "valkey_driver.tcl", str(port), file, *read_list("valkey.left-out")]
    done = subprocess.run(command, cwd=checkout, capture_output=True, timeout=FILE_TIMEOUT_S, check=False)
    lines = done.stdout.decode(errors="replace").split("\n")
    results = [line.split("\t", 3)[1:] for line in lines if line.startswith("result\t")]
    failed = [(f"{file}: {name.strip()}", details) for outcome, name, details in results if outcome == "err"]
    expected = {line for line in read_list("valkey.failures") if line.startswith(f"{file}: ")}
    problems = [f"{test}\n    {details}" for test, details in dict(failed).items() if test not in expected]
    problems += [
        f"{test}\n    does not fail: remove it from valkey.failures" for test in expected - dict(failed).keys()
    ]
    if done.returncode != 0 or not results:
        problems.append(f"{file} did not run to its end: {done.stderr.decode(errors='replace')}")
    return Counter(outcome for outcome, _, _ in results), problems


def summary(counts: Counter[str]) -> str:
    return f"{counts['ok']} passed, {counts['err']} failed, {counts['skip']} left out"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("files", nargs="*", default=FILES)
    parser.add_argument("--port", type=int, default=8730, help="the first of 30 ports")
    parser.add_argument("--nodes", type=int, default=1)
    arguments = parser.parse_intermixed_args()
    checkout = os.environ.get("VALKEY_TESTS")
    if not checkout:
        print(f"valkey: skipped; set VALKEY_TESTS to a checkout of https://github.com/valkey-io/valkey at {VERSION}")
        return 0
    if f'"{VERSION}"' not in Path(checkout, "src/version.h").read_text(encoding="utf-8"):
        sys.exit(f"valkey: {checkout} is not at {VERSION}")
    ports = {"http": arguments.port, "peer": arguments.port + 10, "redis": arguments.port + 20}
    total: Counter[str] = Counter()
    unexpected = 0
    for file in arguments.files:
        # No file sees the settings that another has left.
        with Cluster(arguments.binary, ports, arguments.nodes) as cluster:
            cluster.start_test_nodes(["access.public=redis"])
            cluster.wait_until("the Redis port is open", lambda: is_listening(ports["redis"]))
            counts, problems = run_file(checkout, tls_tunnel(ports["redis"]), file)
        print(*problems, f"valkey: {file}: {summary(counts)}", sep="\n", flush=True)
        total += counts
        unexpected += len(problems)
    print(f"valkey: {summary(total)}; {unexpected} unexpected")
    return int(unexpected > 0)


if __name__ == "__main__":
    sys.exit(main())
