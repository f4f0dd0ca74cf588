"""Runs one benchmark, and returns its records. It ends every process that it starts."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import IO
from unittest.mock import patch

import harness
from comparison.records import VARIABLE

from .error import FigureError
from .records import Record
from .section import LocalCluster, Run

BENCH = Path(__file__).resolve().parents[1]
PORTS = {"http": 17460, "peer": 17463}
# With `--html` and this name, a benchmark's report becomes its record `html`.
REPORT = "report.html"


def execute(run: Run, binary: Path, is_quick: bool, log: IO[bytes], timeout_s: float) -> list[Record]:
    """A script that has only missed its own target has not failed."""
    command_line = run.command_line(is_quick)
    with ExitStack() as stack:
        stack.enter_context(patch.dict(os.environ, clean_environment(), clear=True))
        sandbox = stack.enter_context(harness.Sandbox())
        variables, words = split_command(command_line, binary)
        output = stack.enter_context((sandbox.folder / "records").open("a+"))
        if is_script := words[0] == sys.executable:
            variables[VARIABLE] = output.name
        else:
            words.append("--output=json")
        if run.cluster:
            words.append(f"--nodes={start_cluster(stack, binary, run.cluster)}")
        options = {"env": os.environ | variables, "stdout": log if is_script else output, "stderr": log}
        # Both kinds of benchmark stop their servers on SIGTERM.
        process = sandbox.start(*words, stop_signal=signal.SIGTERM, stdin=subprocess.DEVNULL, **options)
        try:
            code = process.popen.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise FigureError(f"`{command_line}` did not end within {timeout_s / 60:.0f} minutes") from None
        records = [json.loads(line) for line in Path(output.name).read_text().splitlines()]
        if code != 0 and not (code == 1 and records[-1:] == [{"is_target_met": False}]):
            raise FigureError(f"`{command_line}` exited with {code}")
        report = sandbox.folder / REPORT
        return records + ([{"html": report.read_text()}] if report.exists() else [])


def clean_environment() -> dict[str, str]:
    """The user's settings must reach no node, and no command may reach the user's cluster."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("FLOTILLA_", "MIMALLOC_"))}
    return variables | {"FLOTILLA_CLUSTER_PROFILE": "none", "PATH": f"{os.environ['PATH']}:/usr/sbin"}


def split_command(command_line: str, binary: Path) -> tuple[dict[str, str], list[str]]:
    """The variables before the command, and its words."""
    command_line = re.sub(r"\$\(which (\S+)\)", lambda name: shlex.quote(harness.installed(name[1])), command_line)
    words, variables = shlex.split(command_line), {}
    while "=" in words[0]:
        name, _, value = words.pop(0).partition("=")
        variables[name] = value
    program = [str(binary)] if words[0] == "flotilla" else [sys.executable, "-B", str(BENCH.parent / words[0])]
    return variables, program + [str(binary) if word == "BINARY" else word for word in words[1:]]


def start_cluster(stack: ExitStack, binary: Path, shape: LocalCluster) -> str:
    """Returns the nodes' addresses. A secure cluster puts its authority and a token into the environment."""
    cluster = stack.enter_context(harness.Cluster(binary, PORTS))
    try:
        if shape.is_secure:
            cluster.start_test_nodes(shape.settings, always_secure=True)
            cluster.log_in()
        else:
            cluster.start_nodes(shape.settings)
        for command in shape.setup:
            cluster.command(*command.split())
    except (AssertionError, subprocess.CalledProcessError) as error:
        raise FigureError(f"cannot start a cluster: {error}") from error
    return ",".join(cluster.addresses("http"))
