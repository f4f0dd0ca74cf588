"""Imports real crontabs, and compares each job's next ten run times with those of Debian's cron.

    tests/clients/crontabs/fetch CORPUS
    apt-get source cron
    cargo build -p flotilla && cargo build -p service-scheduler --example times
    flotilla server --data DIR &      # no worker: the jobs must not run
    python3 tests/clients/crontabs/compare.py target/debug/flotilla target/debug/examples/times cron-3.0pl1 CORPUS

`schedule next` gives the times from now. The `times` example gives those of the stored expression from just before each change of
clocks. A line that is neither imported with cron's times nor rejected with a reason ends this with 1.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from datetime import datetime
from pathlib import Path

ZONE = "Europe/Oslo"
COUNT = 10
BEFORE_CLOCK_CHANGES = [int(datetime.fromisoformat(text).timestamp()) for text in ("2027-03-28T00:40:30Z", "2027-10-31T00:40:30Z")]


def build_oracle(source: Path, folder: Path) -> Path:
    flags = ["cc", "-O2", "-w", "-std=gnu99", "-DPOSIX", "-DDEBUGGING=0", f"-I{source}"]
    replaced = {"main": "cron_main", "time": "virtual_time", "sleep": "virtual_sleep", "access": "any_file_exists"}
    replaced |= {name: f"skip_{name}" for name in ("acquire_daemonlock", "set_cron_uid", "set_cron_cwd", "log_it")}
    defines = [f"-D{name}={other}" for name, other in replaced.items()]
    subprocess.run([*flags, *defines, "-c", source / "cron.c", "-o", folder / "cron.o"], check=True)
    parser = [source / name for name in ("entry.c", "env.c", "misc.c", "compat.c")]
    own = Path(__file__).with_name("oracle.c")
    subprocess.run([*flags, "-Dgetpwnam=any_user", own, *parser, folder / "cron.o", "-o", folder / "oracle"], check=True)
    return folder / "oracle"


def output(*command: object, **options: object) -> str:
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, check=True, **options).stdout


def cron_times(oracle: Path, form: str, line: str, after: int) -> list[str]:
    return output(oracle, form, after, COUNT, input=line + "\n", env={"TZ": ZONE}).split()


def next_times(flotilla: str, name: str) -> tuple[int, list[str]]:
    """The time of the request and its answer, both within one minute."""
    while True:
        before = int(time.time())
        shown = output(flotilla, "schedule", "next", name, "--count", COUNT).splitlines()[:COUNT]
        if before % 60 > 1 and before // 60 == int(time.time()) // 60:
            return before, [str(int(datetime.strptime(line, "%a %Y-%m-%d %H:%M:%S %z").timestamp())) for line in shown]
        time.sleep(1)


def stored_times(example: str, when: object, after: int) -> list[str]:
    request = json.dumps({"when": when, "after_ms": after * 1000, "count": COUNT})
    return [str(ms // 1000) for ms in json.loads(output(example, input=request + "\n"))]


def main() -> int:
    flotilla, example, source, corpus = sys.argv[1:]
    counts: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as folder:
        oracle = build_oracle(Path(source), Path(folder))
        for file in sorted(Path(corpus).glob("[su]*/*")):
            form = file.parent.name
            options = ["--format", form, "--zone", ZONE, "--prefix", f"{form}-{file.name}"]
            ran = subprocess.run([flotilla, "schedule", "import", file, *options], capture_output=True, text=True)
            names = dict(re.findall(r"^line (\d+): +\w+ +(\S+)", ran.stdout, re.MULTILINE))
            reasons = dict(re.findall(r"line (\d+): rejected: (.+)", ran.stderr))
            listed = map(json.loads, output(flotilla, "schedule", "list", "--output", "json").splitlines())
            stored = {known["name"]: known["schedule"]["when"] for known in listed}
            for number, line in enumerate(file.read_text().splitlines(), 1):
                if re.match(r"\s*(#|$|\w+\s*=)", line):
                    continue
                if reason := reasons.get(str(number)):
                    verdict = f"rejected: {reason}"
                elif name := names.get(str(number)):
                    ours = [next_times(flotilla, name)]
                    ours += [(after, stored_times(example, stored[name], after)) for after in BEFORE_CLOCK_CHANGES]
                    is_same = all(times == cron_times(oracle, form, line, after) for after, times in ours)
                    verdict = "same times" if is_same else "WRONG: other times"
                    output(flotilla, "schedule", "remove", name)
                else:
                    verdict = "WRONG: dropped"
                counts[verdict] += 1
                if verdict.startswith("WRONG"):
                    print(f"{file}:{number}: {verdict}: {line}")
    print(f"{counts.total()} lines")
    for verdict, count in counts.most_common():
        print(f"{count:5} {verdict}")
    return 1 if not counts or any(verdict.startswith("WRONG") for verdict in counts) else 0


if __name__ == "__main__":
    sys.exit(main())
