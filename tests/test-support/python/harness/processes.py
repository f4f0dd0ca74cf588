"""Starts, stops and observes the processes of a run, and removes them and their files at its end."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, TypeVar

from . import security
from .wait import wait_for

SomeSandbox = TypeVar("SomeSandbox", bound="Sandbox")


class Process:
    """A running program that can be started again. The options are Popen's."""

    def __init__(self, command: Sequence[str | Path], **options: Any) -> None:
        self.command, self.options = command, options
        self.popen = subprocess.Popen(command, **options)

    @property
    def pid(self) -> int:
        return self.popen.pid

    def send_signal(self, number: signal.Signals) -> None:
        """Also works in a forked process, where Popen takes the program for one that has exited."""
        os.kill(self.pid, number)

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Waits for the end. Does nothing if the process has exited."""
        self.popen.send_signal(how)
        self.popen.wait()

    def restart(self) -> None:
        """Kills the process if it runs, and starts it again. Does not wait until it is ready."""
        self.stop()
        self.popen = subprocess.Popen(self.command, **self.options)

    def memory_bytes(self, field: str) -> int:
        """A field of /proc/PID/status, such as VmRSS."""
        return int(Path(f"/proc/{self.pid}/status").read_text().split(f"{field}:")[1].split()[0]) << 10


class Sandbox:
    """A temporary folder and the processes that run in it, for a `with` block. An error prints the end of their log."""

    def __init__(self, parent: str | Path | None = None) -> None:
        self.cleanup = ExitStack()
        folder = self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="flotilla-", dir=parent))
        self.folder = Path(folder).resolve()
        self.log = self.cleanup.enter_context((self.folder / "log").open("ab"))
        self.processes: list[Process] = []

    def __enter__(self: SomeSandbox) -> SomeSandbox:  # noqa: PYI019 (Self needs Python 3.11)
        if threading.current_thread() is threading.main_thread():
            # By default, SIGTERM would skip the cleanup.
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        with self.cleanup:
            if isinstance(error, Exception):
                print((self.folder / "log").read_text(errors="replace")[-3000:], file=sys.stderr)

    def start(self, *command: str | Path, stop_signal: signal.Signals = signal.SIGKILL, **options: Any) -> Process:
        """Starts a program in the folder. One with children needs a `stop_signal` that lets it end them."""
        process = Process(command, **{"cwd": self.folder, "stdout": self.log, "stderr": self.log, **options})
        self.cleanup.callback(process.stop, stop_signal)
        self.processes.append(process)
        return process

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Like `wait_for`, but fails as soon as a process has exited."""

        def attempt() -> object:
            for process in self.processes:
                if (status := process.popen.poll()) is not None:
                    raise AssertionError(f"{process.command} exited with {status} while waiting for: {what}")
            return condition()

        wait_for(what, attempt)

    def cpu_seconds(self) -> float:
        """The CPU time of all processes."""
        return sum(cpu_seconds(process.pid) for process in self.processes)

    def memory_bytes(self, field: str) -> list[int]:
        return [process.memory_bytes(field) for process in self.processes]

    def client_environment(self) -> dict[str, str]:
        """An environment in which a client finds neither the user's settings nor a cloud's metadata service."""
        return {
            "PATH": os.environ["PATH"],
            "NODE_PATH": os.environ.get("NODE_PATH", ""),
            "HOME": str(self.folder),
            "PYTHONDONTWRITEBYTECODE": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            **security.variables(),
        }


def cpu_seconds(pid: int, with_reaped_children: bool = False) -> float:
    """The user and system time that a process has used so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11 : 15 if with_reaped_children else 13])) / os.sysconf("SC_CLK_TCK")


def installed(program: str) -> str:
    """The program's path. Debian installs daemons outside a user's PATH."""
    if not (path := shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin")):
        raise FileNotFoundError(f"{program} is not installed")
    return path
