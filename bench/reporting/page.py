"""Replaces the blocks of the page, and keeps its statement of builds true.

A block stands between `<!-- figures: NAME -->` and `<!-- end -->`. Once it has figures, its first marker also names
their source: the binary and the machine. The block `sources` lists those. Text outside blocks is never changed.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Mapping
from pathlib import Path

from .error import FigureError
from .markdown import paragraphs, table
from .section import Block
from .store import write_atomically

SOURCES = "sources"
COLUMNS = 160
OPENING = "<!-- figures: "
# A block never contains an opening marker, so one without an end cannot swallow the next.
BLOCK = re.compile(
    rf"^{OPENING}(?P<name>[\w-]+)(?:; (?P<source>.+))? -->\n(?:(?!{OPENING}).*\n)*?<!-- end -->$", re.MULTILINE
)
NO_SOURCE = "not measured"


def copy(page: Path, folder: Path) -> Path:
    """Its plots go to `../images`, so the copy has a folder of its own."""
    target = folder / page.parent.name / page.name
    write_atomically(target, page.read_text(encoding="utf-8"))
    return target


def check_source(source: str) -> str:
    if any(part in source for part in ("--", "|", "\n")):
        raise FigureError(f"a marker and a table cannot hold '--', '|' or a line break: {source}")
    return source


def check_blocks(page: Path, names: Iterable[str]) -> None:
    text = page.read_text(encoding="utf-8")
    found = [block["name"] for block in BLOCK.finditer(text)]
    if len(found) != text.count(OPENING):
        raise FigureError(f"a block of {page} has a malformed marker, or lacks `<!-- end -->`")
    for name in (SOURCES, *names):
        if found.count(name) != 1:
            raise FigureError(f"{page} has {found.count(name)} blocks `{OPENING}{name} -->` instead of one")


def write(page: Path, blocks: Mapping[str, Block], source: str, allows_mixed: bool) -> None:
    """Writes nothing if figures of another source would remain, unless that is allowed."""
    check_blocks(page, blocks)
    text = replace(page.read_text(encoding="utf-8"), {name: block.text for name, block in blocks.items()}, source)
    sources = {block["name"]: block["source"] for block in BLOCK.finditer(text) if block["name"] != SOURCES}
    if not allows_mixed and (others := [name for name, other in sources.items() if other not in (source, None)]):
        raise FigureError(
            f"{page} is unchanged, because it would mix this build with the figures of {', '.join(others)}. "
            "Measure those too, or repeat the command with --allow-mixed, and the page will name each build"
        )
    for block in blocks.values():
        for path, content in block.files.items():
            write_atomically((page.parent / path).resolve(), content)
    write_atomically(page, replace(text, {SOURCES: describe_sources(sources)}, None))


def replace(text: str, contents: Mapping[str, str], source: str | None) -> str:
    def replacement(block: re.Match[str]) -> str:
        if (name := block["name"]) not in contents:
            return block[0]
        opening = f"{OPENING}{name}; {source} -->" if source else f"{OPENING}{name} -->"
        return paragraphs(opening, wrap(contents[name]), "<!-- end -->")

    return BLOCK.sub(replacement, text)


def wrap(text: str) -> str:
    """Breaks the lines of prose only."""
    wrapper = textwrap.TextWrapper(COLUMNS, break_long_words=False, break_on_hyphens=False)
    return "\n".join(line if line.startswith(("|", "- ", "<")) else wrapper.fill(line) for line in text.splitlines())


def describe_sources(sources: Mapping[str, str | None]) -> str:
    names: dict[str, list[str]] = {}
    for name, source in sources.items():
        # The checksum identifies the binary. Its commit stays in the markers, for whoever builds it again.
        names.setdefault(re.sub(r" \([0-9a-f]{8,}\)", "", source or NO_SOURCE), []).append(name)
    if len(measured := names.keys() - {NO_SOURCE}) == 1:
        return f"All sections are from one binary: {measured.pop()}."
    rows = [[source, ", ".join(sections)] for source, sections in names.items()]
    return paragraphs("**The sections are from different builds or machines.**", table("Source | Sections", rows))
