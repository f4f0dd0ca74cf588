"""logcli and Grafana's requests against Loki's API of nodes with the ports of `flotilla dev --port PORT`: log_queries.py BINARY PORT [LOGCLI]

logcli has Loki's own engine for pipelines, which it runs on its standard input, so it also says what each query should give.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness import TIMEOUT_S, security

BINARY, PORT = sys.argv[1], int(sys.argv[2])
LOGCLI = sys.argv[3] if len(sys.argv) > 3 else None
SENDING_NODE, ADDRESS = f"127.0.0.1:{PORT + 1}", f"{security.scheme()}://127.0.0.1:{PORT + 2}/v1/logs"
LOGIN = [f"--ca-cert={security.authority()}", f"--bearer-token={security.token()}"] if security.authority() else []

# Keeps this run's lines apart from those of an earlier one.
RUN = f"r{os.getpid()}"
SHOP = f'{{app="{RUN}"}}'
SECOND_NS = 10**9
BACKLOG_NS = (int(time.time()) - 7200) * SECOND_NS

LINES = [
    "level=error status=500 took=1.5s size=2KiB path=/a Oops",
    'a=1 b="x \\"y\\"" c =d e=f=g h.i=2 a=3',
    '{"a":{"b-c":1.50,"d":[7,{"e":true}]},"1f":"é\\n","g":null,"status":500,"level":"warn"}',
    '{"_entry":"packed","pod":"p"}',
    "status=abc took=3",
    "status=200 took=20ms size=10",
    "\x1b[1;31mred\x1b[0m status x",
]

PIPELINES = [
    "| json",
    '| json x="a.d[1].e", y="a", status | drop __error__',
    "| logfmt --strict",
    '| logfmt status, x="took" | keep x',
    "| unpack | decolorize",
    "| logfmt | status = 500 or status = 1 and status = 2",
    "| logfmt | took > 1s or size <= 10B",
    '| logfmt | status=~"5.." or a!="" | drop status="500", path',
    '|= "a=" or "red" !~ "^b" or "x$"',
    '|> "status<_>" !> "<_>abc<_>"',
    '| pattern "<first> <_> <rest>"',
    r"| regexp `(?P<word>\w+)=(?P<number>\d+)`",
    '| logfmt | label_format s=status, t="{{.s}}-{{.took}}" | line_format "status=7 {{ .t | upper }}" | logfmt',
]

# What the stream or the store adds, and a wording that differs.
OTHER_LABELS = {"app", "source", "host", "program", "service_name", "level", "detected_level", "__error_details__"}


def get(route: str, **parameters: object) -> Any:
    url = f"{ADDRESS}/loki/api/v1/{route}?{urllib.parse.urlencode(parameters)}"
    request = urllib.request.Request(
        url, headers={"X-Loki-Response-Encoding-Flags": "categorize-labels", **security.bearer()}
    )
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        return {"code": error.code, **json.load(error)}


def send(program: str, text: str) -> None:
    command = [BINARY, "send-logs", "--nodes", SENDING_NODE, "--program", program]
    subprocess.run(command, input=text, text=True, check=True, timeout=TIMEOUT_S)


def logcli(*arguments: str, stdin: str = "") -> list[str]:
    command = [str(LOGCLI), "--addr", ADDRESS, *LOGIN, "--quiet", *arguments]
    return subprocess.run(
        command, input=stdin, stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT_S
    ).stdout.splitlines()


def store_lines() -> None:
    send(f"{RUN}bulk", "".join(f"line {number}\n" for number in range(2500)))
    values = [[str(BACKLOG_NS + number), line] for number, line in enumerate(LINES)]
    body = json.dumps({"streams": [{"stream": {"app": RUN}, "values": values}]}).encode()
    request = urllib.request.Request(
        f"{ADDRESS}/loki/api/v1/push", body, {"content-type": "application/json", **security.bearer()}
    )
    urllib.request.urlopen(request, timeout=TIMEOUT_S).close()


def check_grafana() -> None:
    health = get("query", query="vector(1)+vector(1)", time=4 * SECOND_NS, direction="backward")
    assert [series["value"][1] for series in health["data"]["result"]] == ["2"], health
    span = {"start": BACKLOG_NS - 60 * SECOND_NS, "end": BACKLOG_NS + 60 * SECOND_NS}
    found = get("query_range", query=f"{SHOP} |= ``", direction="backward", limit=1000, step="1000ms", **span)
    assert list(found["data"])[:2] == ["resultType", "result"]
    assert sorted(entry[1] for stream in found["data"]["result"] for entry in stream["values"]) == sorted(LINES)
    query = f"sum by (level, detected_level) (count_over_time({SHOP} | drop __error__[2m]))"
    volume = get("query_range", query=query, direction="backward", step="120000ms", **span)["data"]["result"]
    counts = {series["metric"]["detected_level"]: series["values"] for series in volume}
    end = span["end"] // SECOND_NS
    assert counts == {"error": [[end, "1"]], "warn": [[end, "1"]], "info": [[end, "5"]]}, volume
    assert get("index/stats", query=SHOP, **span)["entries"] == len(LINES)
    assert get("label/level/values", query=SHOP, **span)["data"] == ["error", "info", "warning"]
    assert get("status/buildinfo")["version"].startswith("3.")
    refusal = get("query_range", query=f'{SHOP} |= ip("::1")')
    assert refusal["code"] == 400 and "ip() is not supported" in refusal["message"], refusal


def check_commands() -> None:
    assert logcli("query", "--output=raw", SHOP) == [], "the backlog is older than an hour"
    assert logcli("query", "--output=raw", "--since=3h", "--forward", f'{SHOP} |= "status="') == [LINES[0], *LINES[4:6]]
    bulk, lines = f'{{program="{RUN}bulk"}}', [f"line {number}" for number in range(2500)]
    assert logcli("query", "--output=raw", "--limit=0", bulk) == lines[::-1]
    assert logcli("query", "--output=raw", "--limit=2000", "--batch=300", "--forward", bulk) == lines[:2000]
    (total,) = json.loads("".join(logcli("instant-query", f"sum(count_over_time({bulk}[1h]))")))
    assert total["value"][1] == "2500", total
    assert {"app", "host", "level"} <= set(logcli("labels", "--since=3h"))
    assert RUN in logcli("labels", "--since=3h", "app")
    assert len(logcli("series", "--since=3h", SHOP)) == 3


def check_tail() -> None:
    command = [str(LOGCLI), "--addr", ADDRESS, *LOGIN, "--quiet", "query", "--output=raw", "--tail", "--limit=1"]
    command = ["timeout", str(TIMEOUT_S), *command, f'{{program="{RUN}bulk"}} != "hidden"']
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as follower:
        try:
            assert follower.stdout.readline() == "line 2499\n"
            send(f"{RUN}bulk", "hidden\n2001-01-01T00:00:00Z late\n")
            assert follower.stdout.readline() == "2001-01-01T00:00:00Z late\n"
        finally:
            follower.terminate()


def compare_pipeline(pipeline: str) -> None:
    def entries(*arguments: str, stdin: str = "") -> list[tuple[str, list[tuple[str, str]]]]:
        printed = logcli("query", "--output=jsonl", "--include-common-labels", *arguments, stdin=stdin)
        return sorted(
            (
                entry["line"],
                sorted(label for label in entry.get("labels", {}).items() if label[0] not in OTHER_LABELS and label[1]),
            )
            for entry in map(json.loads, printed)
        )

    expected = entries("--stdin", f'{{source="logcli"}} {pipeline}', stdin="\n".join(LINES) + "\n")
    found = entries("--since=3h", f"{SHOP} {pipeline}")
    assert expected and found == expected, f"{pipeline}\nLoki's engine: {expected}\nflotilla: {found}"


def main() -> None:
    store_lines()
    check_grafana()
    print("Grafana's requests: ok")
    if not LOGCLI:
        print("logcli: skipped, because micromamba is not installed to fetch it")
        return
    check_commands()
    check_tail()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(compare_pipeline, PIPELINES))
    print(f"logcli: ok, and {len(PIPELINES)} pipelines agree with its engine")


if __name__ == "__main__":
    main()
