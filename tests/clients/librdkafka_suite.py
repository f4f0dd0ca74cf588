"""Runs the tests of librdkafka that need a broker against a cluster.

LIBRDKAFKA=SOURCE python librdkafka_suite.py FLOTILLA [--port PORT] [--jobs COUNT] [--logs FOLDER] [TEST...]

SOURCE is librdkafka 2.16.0, after `./configure --enable-ssl && make libs && make -C tests build`; the crate rdkafka-sys bundles it.
Without it, the run is skipped. The tests in librdkafka.left-out do not run. Those in librdkafka.failures run and must fail, so that list can
only shrink. All others must pass, unless they skip themselves. A TEST is the start of a name. A run takes a quarter of an
hour and about 1 GB of disk. Some tests have deadlines that a busy machine misses, 0077_compaction most of all.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from unittest.mock import patch

from harness import security
from kafka_cluster import Cluster, running_cluster

HERE = Path(__file__).resolve().parent

# The release whose protocol versions flotilla speaks. The tests of later features skip themselves.
KAFKA_VERSION = "2.8.0"

# The brokers' settings in each of the suite's scenarios.
SCENARIOS = {"default": (), "noautocreate": ("services.kafka.auto_create_topics=false",)}

# A test ends at its first failure, so the parts of this long one run separately.
ADMIN_TEST = "0081"

# This one writes 128 MiB unless it is told to be quick.
PERFORMANCE_TEST = "0038"

# With TLS or a login, the last of these needs ACLs, and the others skip themselves.
PLAINTEXT_TESTS = {"0052_msg_timestamps", "0075_retry", "0077_compaction", "0081_admin:DescribeTopics"}

# Only ends a hung test; each has its own, shorter timeouts.
RUN_TIMEOUT_S = 1200


@dataclass(frozen=True)
class Run:
    """One start of the suite's runner, which selects tests by their number."""

    number: str
    scenario: str
    subtest: str
    tests: tuple[str, ...]

    @property
    def is_plaintext(self) -> bool:
        return security.IS_PLAINTEXT_RUN or self.tests[0] in PLAINTEXT_TESTS


def read_list(name: str) -> dict[str, str]:
    """The tests that a list names, with the reasons."""
    lines = (HERE / name).read_text(encoding="utf-8").splitlines()
    return dict(line.split(maxsplit=1) for line in lines if line and not line.startswith("#"))


def plan_runs(source: Path) -> list[Run]:
    """Reads the runner's table of tests. Those marked as local need no broker, and those from 8000 on are manual."""
    numbers: dict[tuple[str, str], list[str]] = {}
    for entry in re.split(r"\b_TEST\(", (source / "tests/test.c").read_text(encoding="utf-8")):
        if (name := re.match(r"(0\d{3})_\w+", entry)) and "TEST_F_LOCAL" not in entry:
            scenario = "noautocreate" if '"noautocreate"' in entry else "default"
            numbers.setdefault((name[1], scenario), []).append(name[0])
    runs = [Run(number, scenario, "", tuple(tests)) for (number, scenario), tests in numbers.items() if number != ADMIN_TEST]
    admin = (source / f"tests/{ADMIN_TEST}-admin.c").read_text(encoding="utf-8")
    for part in re.findall(r"^(?:static void\s+)?do_test_(\w+)\(", admin, re.MULTILINE):
        if part not in ("apis", "acls_count"):
            runs.append(Run(ADMIN_TEST, "default", f"do_test_{part}:", (f"{ADMIN_TEST}_admin:{part}",)))
    return runs


def execute(run: Run, source: Path, cluster: Cluster, logs: Path) -> dict[str, str]:
    """Returns PASSED, FAILED or SKIPPED for each of the run's tests."""
    name = run.tests[0].replace(":", "-")
    configuration, log = cluster.folder / f"{name}.conf", logs / f"{name}.log"
    configuration.write_text("".join(f"{key}={value}\n" for key, value in cluster.config().items()), encoding="utf-8")
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "LD_LIBRARY_PATH": f"{source}/src:{source}/src-cpp",
        "RDKAFKA_TEST_CONF": str(configuration),
        "TEST_KAFKA_VERSION": KAFKA_VERSION,
        "TESTS": run.number,
        "SUBTESTS": run.subtest,
        "KAFKA_PATH": str(HERE / "librdkafka"),
        "ZK_ADDRESS": cluster.bootstrap,
    }
    command = ["timeout", str(RUN_TIMEOUT_S), "./test-runner", "-L", "-s", run.scenario]
    command += ["-Q"] if run.number == PERFORMANCE_TEST else []
    with log.open("wb") as output:
        subprocess.run(command, cwd=source / "tests", env=environment, stdout=output, stderr=output, check=False)
    text = re.sub(r"\x1b\[\d*m", "", log.read_text(encoding="utf-8", errors="replace"))
    # A runner that crashes prints no summary.
    states = dict(re.findall(r" (0\d{3}_\w+) +\| +(PASSED|SKIPPED) \|", text))
    if run.subtest and "PASSED" in states.values() and not re.search(rf"{run.subtest}.*: PASS", text):
        return {run.tests[0]: "SKIPPED"}
    return {test: states.get(test.partition(":")[0], "FAILED") for test in run.tests}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("tests", nargs="*", default=[""])
    parser.add_argument("--port", type=int, default=8890, help="the first of 30 ports")
    parser.add_argument("--jobs", type=int, default=5, help="how many tests run at once")
    parser.add_argument("--logs", type=Path, default=HERE / "../../target/clients/librdkafka", help="where the tests' output goes")
    arguments = parser.parse_intermixed_args()
    if not os.environ.get("LIBRDKAFKA"):
        print("librdkafka: skipped; set LIBRDKAFKA to its built source, as librdkafka_suite.py describes")
        return 0
    source, failures, left_out = Path(os.environ["LIBRDKAFKA"]).resolve(), read_list("librdkafka.failures"), read_list("librdkafka.left-out")
    runs = plan_runs(source)
    unknown = (failures.keys() | left_out.keys() | PLAINTEXT_TESTS) - {test for run in runs for test in run.tests}
    assert not unknown, f"the lists name tests that are not there: {unknown}"
    runs = [run for run in runs if left_out.keys().isdisjoint(run.tests) and run.tests[0].startswith(tuple(arguments.tests))]
    arguments.logs.mkdir(parents=True, exist_ok=True)
    counts = Counter({"left out": len(left_out), "unexpected": 0})
    for (scenario, settings), is_plaintext in product(SCENARIOS.items(), (False, True)):
        if not (selected := [run for run in runs if run.scenario == scenario and run.is_plaintext == is_plaintext]):
            continue
        settings = ("services.kafka.default_partitions=4", "services.kafka.group_min_session_timeout_ms=1000", *settings)
        with (
            patch.object(security, "IS_PLAINTEXT_RUN", is_plaintext),
            running_cluster(arguments.binary, arguments.port, *settings) as cluster,
            ThreadPoolExecutor(arguments.jobs) as pool,
        ):
            for states in pool.map(lambda run: execute(run, source, cluster, arguments.logs), selected):
                for test, state in states.items():
                    is_unexpected = (state == "FAILED") != (test in failures)
                    counts.update([state.lower(), *["unexpected"] * is_unexpected])
                    print(f"{test} {state}{' UNEXPECTEDLY' * is_unexpected}", flush=True)
    print("librdkafka:", ", ".join(f"{count} {state}" for state, count in counts.items()))
    return int(counts["unexpected"] > 0)


if __name__ == "__main__":
    sys.exit(main())
