"""What a section consists of: the benchmarks that it runs, and how their records become a block of the page."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from .programs import Program
from .records import Records

# `<3|1>` in a command stands for 3, and for 1 in a quick run. Either may be empty.
SIZES = re.compile(r"<([^<|>]*)\|([^<|>]*)>")


@dataclass(frozen=True)
class LocalCluster:
    """Three new nodes, for a benchmark that starts none."""

    settings: tuple[str, ...] = ()
    # Commands of flotilla that prepare the running nodes.
    setup: tuple[str, ...] = ()
    # With TLS and tokens.
    is_secure: bool = False

    def describe(self) -> str:
        parts = [f"`{part}`" for part in (*self.settings, *self.setup)] + ["TLS and tokens"] * self.is_secure
        return "on three new nodes" + (f" with {' and '.join(parts)}" if parts else "")


@dataclass(frozen=True)
class Run:
    """One benchmark.

    The command is `flotilla bench …`, or a script in bench/, where `BINARY` stands for flotilla and `$(which NAME)` for
    a program's path. Variables may precede it. Each of its records gets the label in the field `run`.
    """

    command: str
    label: str = ""
    cluster: LocalCluster | None = None

    def command_line(self, is_quick: bool) -> str:
        return " ".join(SIZES.sub(r"\2" if is_quick else r"\1", self.command).split())

    def describe(self, is_quick: bool) -> str:
        return f"`{self.command_line(is_quick)}`" + (f", {self.cluster.describe()}" if self.cluster else "")


@dataclass(frozen=True)
class Block:
    """What stands between a section's markers, and the files that it shows, by their paths from the page."""

    text: str
    files: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Section:
    name: str
    # An estimate for two CPUs.
    minutes: int
    runs: Sequence[Run]
    render: Callable[[Records], str]
    programs: Sequence[Program] = ()
    plots: Mapping[str, Callable[[Records], str]] = field(default_factory=dict)

    def planned_runs(self, is_quick: bool) -> list[Run]:
        """A quick run repeats none."""
        return list(dict.fromkeys(self.runs) if is_quick else self.runs)
