"""Which binary and which machine a result belongs to."""

from __future__ import annotations

import hashlib
import os
import platform
import re
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from .error import FigureError


@dataclass(frozen=True)
class Binary:
    path: Path
    version: str
    sha256: str
    modified_ns: int

    @staticmethod
    def inspect(path: Path) -> Binary:
        path, digest = path.resolve(), hashlib.sha256()
        modified_ns = path.stat().st_mtime_ns
        version = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout.strip()
        if not version.startswith("flotilla "):
            raise FigureError(f"{path} is not flotilla: --version prints {version!r}")
        with path.open("rb") as file:
            while piece := file.read(1 << 20):
                digest.update(piece)
        return Binary(path, version, digest.hexdigest(), modified_ns)

    @property
    def has_commit(self) -> bool:
        return "(unknown)" not in self.version

    def check_unchanged(self) -> None:
        """A build may replace the file during the hours of a run."""
        if self.path.stat().st_mtime_ns != self.modified_ns:
            raise FigureError(f"{self.path} has changed during the run; measure a copy that no build replaces")

    def describe(self) -> str:
        return f"{self.version}, SHA-256 {self.sha256[:12]}"


@dataclass(frozen=True)
class Machine:
    processor: str
    cpus: int
    memory_gib: int
    kernel: str
    # That of the temporary folder, where the servers keep their data.
    file_system: str

    @staticmethod
    def inspect() -> Machine:
        model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
        disks = subprocess.check_output(["df", "--output=fstype", tempfile.gettempdir()], text=True)
        return Machine(
            processor=" ".join(model[1].split()) if model else platform.machine(),
            cpus=len(os.sched_getaffinity(0)),
            memory_gib=round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)),
            kernel=platform.release().partition("-")[0],
            file_system=disks.split()[-1],
        )

    def describe(self) -> str:
        hardware = f"{self.cpus} CPUs ({self.processor}) with {self.memory_gib} GiB"
        return f"{hardware}, Linux {self.kernel} and {self.file_system}"
