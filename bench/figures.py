#!/usr/bin/env python3
"""Measures the figures of docs/reference/performance.md with one binary, and writes the page's tables and plots.

    bench/figures.py target/pgo/flotilla --build profile-guided   # all sections, which takes hours
    bench/figures.py target/pgo/flotilla --list                   # their times, peers and state
    bench/figures.py target/dist/flotilla --only etcd,valkey --allow-mixed
    bench/figures.py target/debug/flotilla --quick                # tiny sizes, into a copy of the page

Each section's results are stored when it ends, so the same command resumes an interrupted run. Peers must be in PATH,
and TMPDIR chooses the disk. The exit code is 1 if a section failed or lacked a peer, or if the page was not written.
"""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

from reporting import page
from reporting.campaign import Campaign
from reporting.error import FigureError
from reporting.identity import Binary, Machine
from reporting.section import Section
from reporting.sections import SECTIONS
from reporting.store import ResultStore

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs/reference/performance.md"
PROFILES = ("dist", "release")


def parse_sections(text: str) -> list[Section]:
    known = {section.name: section for section in SECTIONS}
    if unknown := [name for name in text.split(",") if name not in known]:
        raise argparse.ArgumentTypeError(f"there is no section {unknown[0]!r}; the sections are {', '.join(known)}")
    return [known[name] for name in text.split(",")]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("binary", type=Path, help="flotilla, optimised and with all features")
    add("--only", type=parse_sections, action="extend", metavar="SECTION,SECTION", help="default: all")
    add("--build", help="how it was built, as the page should say it; default: its folder, if that is a profile's")
    add("--allow-mixed", action="store_true", help="write the page even if it keeps figures of other builds")
    add("--quick", action="store_true", help="check the benchmarks with tiny sizes; the figures mean nothing")
    add("--page", type=Path, help="default: the manual's; with --quick, a copy beside the results")
    add("--results", type=Path, default=ROOT / "target/figures", metavar="FOLDER", help="default: target/figures")
    mode = parser.add_mutually_exclusive_group().add_argument
    mode("--list", action="store_true", help="show the sections, and measure nothing")
    mode("--again", action="store_true", help="replace stored results")
    mode("--stored", action="store_true", help="write the page from the stored results, and measure nothing")
    return parser.parse_args()


def describe_build(options: argparse.Namespace, binary: Binary, machine: Machine) -> str:
    """Refuses what would give figures that must not be published."""
    profile = binary.path.parent.name
    build = options.build or (f"`{profile}`" if profile in PROFILES else None)
    if options.quick:
        build = "**a quick check, whose figures mean nothing**"
    elif not binary.has_commit and not options.page:
        raise FigureError(f"{binary.path} names no commit, like a debug build; use an optimised build, or --quick")
    elif machine.file_system == "tmpfs":
        raise FigureError("the temporary folder is in memory, where syncs cost nothing; set TMPDIR to one on a disk")
    elif not build:
        raise FigureError(f"say how {binary.path} was built, as in --build '`dist`'")
    return page.check_source(f"{binary.describe()}, {build}, on {machine.describe()}")


def run(options: argparse.Namespace) -> bool:
    binary, machine = Binary.inspect(options.binary), Machine.inspect()
    store = ResultStore(options.results.resolve(), binary, machine, options.quick)
    sections = list({section.name: section for section in options.only or SECTIONS}.values())
    campaign = Campaign(store, sections)
    if options.list:
        campaign.print_plan()
        return True
    source, target = describe_build(options, binary, machine), options.page or PAGE
    if options.quick and not options.page:
        target = page.copy(PAGE, store.folder)
    page.check_blocks(target, [section.name for section in sections])
    if not options.stored:
        campaign.measure(options.again)
    blocks = campaign.render()
    print(f"the results are in {store.folder}")
    if blocks:
        page.write(target, blocks, source, allows_mixed=options.allow_mixed or options.quick)
        print(f"wrote {', '.join(blocks)} to {target}")
    if missing := [section.name for section in sections if section.name not in blocks]:
        print(f"no figures for {', '.join(missing)}", file=sys.stderr)
    return not missing and not campaign.has_failed


def main() -> int:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        return int(not run(parse_options()))
    except (FigureError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("interrupted; run it again to resume", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main())
