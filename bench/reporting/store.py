"""The raw results: a folder for each binary and machine, with a JSON file and a log for each section."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from .error import FigureError
from .identity import Binary, Machine
from .records import Record, Records, flatten
from .section import Run, Section


@dataclass(frozen=True)
class SectionResult:
    # The other programs' versions, by name.
    versions: dict[str, str]
    # The records of each run, as the benchmark gave them.
    runs: list[list[Record]]
    seconds: float

    def records(self, planned: Sequence[Run]) -> Records:
        runs = zip(planned, self.runs, strict=True)
        return Records(flat | {"run": run.label} for run, raw in runs for record in raw for flat in flatten(record))


class ResultStore:
    def __init__(self, parent: Path, binary: Binary, machine: Machine, is_quick: bool) -> None:
        self.binary, self.machine, self.is_quick = binary, machine, is_quick
        machine_hash = hashlib.sha256(machine.describe().encode()).hexdigest()
        self.folder = parent / f"{binary.sha256[:12]}-{machine_hash[:6]}{'-quick' if is_quick else ''}"

    def load(self, section: Section) -> SectionResult | None:
        """None unless this binary has run the section's present commands on this machine."""
        path = self.folder / f"{section.name}.json"
        try:
            stored = json.loads(path.read_text())
            return SectionResult(**stored["result"]) if stored["identity"] == self.identity(section) else None
        except FileNotFoundError:
            return None
        except (ValueError, KeyError, TypeError) as error:
            raise FigureError(f"{path} is damaged; remove it to measure the section again: {error}") from error

    def save(self, section: Section, result: SectionResult) -> None:
        self.binary.check_unchanged()
        stored = {"identity": self.identity(section), "result": asdict(result)}
        write_atomically(self.folder / f"{section.name}.json", json.dumps(stored, indent=1) + "\n")

    def log_path(self, section: Section) -> Path:
        self.folder.mkdir(parents=True, exist_ok=True)
        return self.folder / f"{section.name}.log"

    def identity(self, section: Section) -> Record:
        return {
            "binary": {"version": self.binary.version, "sha256": self.binary.sha256},
            "machine": asdict(self.machine),
            "runs": [run.describe(self.is_quick) for run in section.planned_runs(self.is_quick)],
        }


def write_atomically(path: Path, text: str) -> None:
    """After a crash, the file has its old content or its new one."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        with temporary.open("w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
