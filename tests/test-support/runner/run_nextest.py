#!/usr/bin/env python3
"""Runs nextest for tests/run: run_nextest.py TARGET_FOLDER [ARGUMENT...]

Prints the tests that took the most CPU time, and keeps all times in TARGET_FOLDER/test-cpu.tsv.

No failed test runs again. A lost write or a stale read may show once in a thousand runs, so a second run that passes
says nothing about it. That holds for timeouts too: a missing answer or event is how a broken guarantee often shows.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

COSTLIEST = 25


def report_times(times: str, target: Path) -> None:
    tests = []
    for line in times.splitlines():
        # The shell also reports here that a signal ended a test.
        if len(fields := line.split("\t")) == 5:
            user, system, elapsed = (float(field.replace(",", ".")) for field in fields[:3])
            tests.append((user + system, elapsed, fields[3], fields[4]))
    rows = ["cpu_s\telapsed_s\tbinary\ttest"]
    rows += [
        f"{cpu:.2f}\t{elapsed:.2f}\t{binary}\t{name}" for cpu, elapsed, binary, name in sorted(tests, reverse=True)
    ]
    if tests:
        (target / "test-cpu.tsv").write_text("\n".join(rows) + "\n")
        print(f"=== {len(tests)} tests took {sum(test[0] for test in tests):.0f} CPU seconds; the costliest:")
        print("\n".join(rows[: COSTLIEST + 1]), flush=True)


def main() -> int:
    runner = json.dumps([str(Path(__file__).resolve().with_name("cpu-time"))], ensure_ascii=False)
    command = ["cargo", "nextest", "run", "--workspace", f"--config=target.'cfg(unix)'.runner={runner}", *sys.argv[2:]]
    with tempfile.NamedTemporaryFile("r") as times:
        nextest = subprocess.run(command, env=os.environ | {"TEST_TIMES": times.name}, check=False)
        report_times(times.read(), Path(sys.argv[1]))
    return nextest.returncode


if __name__ == "__main__":
    sys.exit(main())
