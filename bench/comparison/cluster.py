"""The servers of one system on loopback, placed by the command line's options, with their syncs and their size on disk."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import harness

from .load import Connection

NODES = 3
MIB = 1 << 20
# Offsets from --port: the protocol under comparison, and flotilla's own ports.
CLIENT, HTTP, PEER = 0, 3, 6

Options = argparse.Namespace


class Cluster(harness.Cluster):
    """The processes of one system. It has none at first."""

    def __init__(self, options: Options) -> None:
        super().__init__(options.binary, {"http": options.port + HTTP, "peer": options.port + PEER}, NODES, options.data)
        self.options = options
        self.port: int = options.port + CLIENT

    def start_flotilla(self, services: dict[str, int]) -> None:
        """Starts the nodes with these services, each listening from its offset up."""
        self.ports |= {name: self.options.port + offset for name, offset in services.items()}
        self.start_nodes(self.options.set)

    def restart(self) -> None:
        """Kills the processes and starts them on the same data, without waiting for them to be ready."""
        for process in self.processes:
            process.stop()
        for process in self.processes:
            process.restart()

    def wait_for(self, port: int, request: Callable[[Connection], object]) -> None:
        def attempt() -> None:
            with Connection(port) as connection:
                request(connection)

        harness.retry(attempt)

    def count_syncs(self, action: Callable[[], object]) -> int:
        """The sync calls of all processes during `action`, by strace."""
        trace = self.folder / "trace"
        command = ["strace", "-f", "-o", str(trace), "-e", "trace=fsync,fdatasync", *(f"--attach={process.pid}" for process in self.processes)]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace:
            try:
                for _, line in zip(self.processes, strace.stderr or []):
                    if "attached" not in line:
                        sys.exit(line)
                action()
            finally:
                strace.send_signal(signal.SIGINT)
                strace.communicate()
        return trace.read_text().count("sync(")


def files_below(folder: Path) -> Iterable[str]:
    return (os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names)


def disk_bytes(folder: Path) -> int:
    blocks = 0
    for path in files_below(folder):
        with suppress(FileNotFoundError):
            blocks += os.stat(path).st_blocks
    return blocks * 512
