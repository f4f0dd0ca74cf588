"""Measures the sections that lack results, and renders those that have them. A section that fails stops no other."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Sequence
from textwrap import indent

from . import runner
from .error import FigureError
from .markdown import paragraphs
from .programs import find_version
from .section import Block, Section
from .store import ResultStore, SectionResult

# A run ends only if it hangs: after this many times its section's estimate, and no sooner than the minimum.
TIMEOUT_FACTOR, TIMEOUT_MIN_S = 5, 900
LOG_LINES = 10


class Campaign:
    def __init__(self, store: ResultStore, sections: Sequence[Section]) -> None:
        self.store, self.sections = store, sections
        self.has_failed = False

    def print_plan(self) -> None:
        for section in self.sections:
            state = "stored" if self.is_done(section) else "; ".join(missing_programs(section)) or "to measure"
            print(f"{section.name:20} {section.minutes:3} min  {state}")
        print(f"{sum(section.minutes for section in self.sections if not self.is_done(section))} minutes remain")

    def is_done(self, section: Section) -> bool:
        """Another version of a peer asks for a new measurement. A peer that has been removed does not."""
        result = self.store.load(section)
        return result is not None and installed_versions(section).items() <= result.versions.items()

    def measure(self, replaces_stored: bool = False) -> None:
        pending = [section for section in self.sections if replaces_stored or not self.is_done(section)]
        # First, so that nobody learns of it hours later.
        for section in pending:
            for problem in missing_programs(section):
                self.report(section, f"skipped, because {problem}")
        pending = [section for section in pending if not missing_programs(section)]
        for index, section in enumerate(pending):
            minutes = sum(later.minutes for later in pending[index:])
            estimate = "" if self.store.is_quick else f", about {section.minutes} of {minutes} remaining minutes"
            print(f"{section.name}: section {index + 1} of {len(pending)}{estimate}", flush=True)
            try:
                result = self.measure_section(section)
            except FigureError as error:
                log = self.store.log_path(section)
                end = "\n".join(log.read_text(errors="replace").splitlines()[-LOG_LINES:])
                self.report(section, f"{error}; the end of {log}:\n{indent(end, '    ')}")
            else:
                self.store.save(section, result)

    def measure_section(self, section: Section) -> SectionResult:
        began, runs = time.monotonic(), []
        timeout_s = max(TIMEOUT_MIN_S, TIMEOUT_FACTOR * 60 * section.minutes)
        with self.store.log_path(section).open("wb") as log:
            for run in section.planned_runs(self.store.is_quick):
                print(f"    {run.command_line(self.store.is_quick)}", flush=True)
                runs.append(runner.execute(run, self.store.binary.path, self.store.is_quick, log, timeout_s))
                if {"is_target_met": False} in runs[-1]:
                    print(f"    it missed its own target; see {log.name}", flush=True)
        return SectionResult(installed_versions(section), runs, round(time.monotonic() - began, 1))

    def render(self) -> dict[str, Block]:
        blocks = {}
        for section in self.sections:
            if not (result := self.store.load(section)):
                continue
            records = result.records(section.planned_runs(self.store.is_quick))
            try:
                text = paragraphs(section.render(records), caption(section, result, self.store.is_quick))
                blocks[section.name] = Block(text, {path: plot(records) for path, plot in section.plots.items()})
            except FigureError as error:
                self.report(section, f"cannot render its results: {error}")
        return blocks

    def report(self, section: Section, problem: str) -> None:
        self.has_failed = True
        print(f"{section.name}: {problem}", file=sys.stderr, flush=True)


def installed_versions(section: Section) -> dict[str, str]:
    return {program.name: version for program in section.programs if (version := find_version(program))}


def missing_programs(section: Section) -> list[str]:
    missing = [program for program in section.programs if not find_version(program)]
    return [f"{program.name} is not in PATH or does not run: {program.advice}" for program in missing]


def caption(section: Section, result: SectionResult, is_quick: bool) -> str:
    """How the figures were measured, folded so that the tables stay in view."""
    versions = "".join(f", {name} {version}" for name, version in result.versions.items())
    counts = Counter(run.describe(is_quick) for run in section.planned_runs(is_quick))
    lines = [f"- {run}" + (f" ({count} runs)" if count > 1 else "") for run, count in counts.items()]
    return paragraphs(f"<details><summary>Section {section.name}{versions}</summary>", "\n".join(lines), "</details>")
