"""Rendering and resuming, with a shell script in place of flotilla. `.ci/run python` runs these."""

import io
import os
import tempfile
import unittest
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from figures import PAGE
from reporting import markdown, page, plot, runner
from reporting.campaign import Campaign
from reporting.error import FigureError
from reporting.identity import Binary, Machine
from reporting.programs import Program
from reporting.records import Records, flatten
from reporting.section import Block, Run, Section
from reporting.sections import SECTIONS
from reporting.sections.coordination import rates
from reporting.store import ResultStore, write_atomically

MACHINE = Machine("a processor", 2, 8, "6.1", "ext4")
STAND_IN = """#!/bin/sh
[ "$1" != --version ] || exec echo 'flotilla 1.0 (abc)'
echo "$2" >>"$0.calls"
[ ! -e "$0.$2-fails" ] && echo '{"rate": 7}'
"""
TWO_BLOCKS = """before
<!-- figures: sources -->
<!-- end -->
<!-- figures: one; old -->
old one
<!-- end -->
between
<!-- figures: two; old -->
old two
<!-- end -->
"""


def section(name, **fields):
    runs = [Run(f"flotilla bench {name} --seconds <3|1>")]
    return Section(name, 1, runs, lambda records: markdown.median(records.values("rate")), **fields)


class InFolder(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)


class Resuming(InFolder):
    def setUp(self):
        super().setUp()
        self.binary = self.folder / "flotilla"
        self.binary.write_text(STAND_IN)
        self.binary.chmod(0o755)

    def measure(self, *sections, machine=MACHINE, is_quick=False):
        """Returns the benchmarks that ran."""
        calls, self.errors = self.folder / "flotilla.calls", io.StringIO()
        calls.write_text("")
        self.store = ResultStore(self.folder / "results", Binary.inspect(self.binary), machine, is_quick)
        campaign = Campaign(self.store, sections)
        with redirect_stdout(io.StringIO()), redirect_stderr(self.errors):
            campaign.measure()
            self.blocks = campaign.render()
        return calls.read_text().split()

    def test_only_failed_sections_run_again(self):
        (failure := self.folder / "flotilla.one-fails").touch()
        self.assertEqual(self.measure(section("one"), section("two")), ["one", "two"])
        self.assertIn("`flotilla bench one --seconds 3` exited with 1", self.errors.getvalue())
        self.assertEqual(list(self.blocks), ["two"])
        failure.unlink()
        self.assertEqual(self.measure(section("one"), section("two")), ["one"])
        self.assertEqual(list(self.blocks), ["one", "two"])

    def test_results_belong_to_one_binary_machine_and_command(self):
        one = section("one")
        self.assertEqual(self.measure(one, is_quick=True), ["one"])
        self.assertEqual(self.measure(one), ["one"])
        self.assertEqual(self.measure(one, machine=replace(MACHINE, cpus=4)), ["one"])
        self.assertEqual(self.measure(one), [])
        self.assertEqual(self.measure(one := replace(one, runs=[Run("flotilla bench one")])), ["one"])
        self.binary.write_text(STAND_IN + "\n")
        self.assertEqual(self.measure(one), ["one"])

    def test_a_replaced_binary_stores_nothing(self):
        self.measure(section("one"))
        os.utime(self.binary, (0, 0))
        with self.assertRaisesRegex(FigureError, "has changed"):
            self.store.save(section("two"), self.store.load(section("one")))
        self.assertIsNone(self.store.load(section("two")))

    def test_a_missing_peer_is_named_and_stops_no_other_section(self):
        peer = Program("Peer", f"{self.folder}/peer --version", "install it")
        self.assertEqual(self.measure(section("one", programs=[peer]), section("two")), ["two"])
        self.assertIn("one: skipped, because Peer is not in PATH or does not run: install it", self.errors.getvalue())

    def test_a_missed_target_is_no_crash(self):
        def execute(ending):
            script = self.folder / "script.py"
            script.write_text(f"from comparison.records import *\nemit(rate=7)\n{ending}")
            with (self.folder / "log").open("wb") as log:
                return runner.execute(Run(f"PYTHONPATH={runner.BENCH} {script}"), self.binary, False, log, 60)

        self.assertEqual(execute("raise SystemExit(exit_code(False))")[0], {"rate": 7})
        self.assertRaisesRegex(FigureError, "exited with 1", execute, "raise OSError")


class Writing(InFolder):
    def setUp(self):
        super().setUp()
        self.page = self.folder / "page.md"
        self.page.write_text(TWO_BLOCKS)

    def test_builds_are_mixed_only_on_request_and_then_named(self):
        one = {"one": Block("new one", {"plot.svg": "<svg/>"})}
        with self.assertRaisesRegex(FigureError, "with the figures of two"):
            page.write(self.page, one, "new", allows_mixed=False)
        self.assertEqual((self.page.read_text(), os.listdir(self.folder)), (TWO_BLOCKS, ["page.md"]))
        page.write(self.page, one, "new", allows_mixed=True)
        for part in ("before\n", "| new | one |\n| old | two |", "new one", "\nbetween\n", "old two"):
            self.assertIn(part, self.page.read_text())
        self.assertEqual((self.folder / "plot.svg").read_text(), "<svg/>")
        page.write(self.page, {"two": Block("new two")}, "new", allows_mixed=False)
        self.assertIn("All sections are from one binary: new.", self.page.read_text())
        self.assertNotIn("old", self.page.read_text())

    def test_a_block_without_an_end_is_refused(self):
        self.page.write_text(TWO_BLOCKS.replace("old one\n<!-- end -->", "old one"))
        self.assertRaisesRegex(FigureError, "lacks", page.write, self.page, {"one": Block("")}, "new", True)

    def test_a_failed_write_keeps_the_old_content(self):
        with patch("os.fsync", side_effect=OSError), self.assertRaises(OSError):
            write_atomically(self.page, "new")
        self.assertEqual((self.page.read_text(), os.listdir(self.folder)), (TWO_BLOCKS, ["page.md"]))

    def test_the_manual_has_a_block_for_each_section_and_names_its_sources(self):
        text = PAGE.read_text(encoding="utf-8")
        names = [block["name"] for block in page.BLOCK.finditer(text)]
        self.assertCountEqual(names, [page.SOURCES, *(each.name for each in SECTIONS)])
        page.write(copy := page.copy(PAGE, self.folder), {}, "", allows_mixed=True)
        self.assertEqual(copy.read_text(encoding="utf-8"), text)


class Rendering(unittest.TestCase):
    def test_ratios_are_taken_within_rounds(self):
        def row(server, rates):
            rounds = [{"ops_per_s": rate, "p99_ms": 2.0, "cpu_us_per_op": 0.0} for rate in rates]
            summary = {"kind": "row", "workload": "txn", "in_flight": 1024, "ops_per_s": {"median": -1}}
            return flatten(summary | {"server": server, "rounds": rounds})

        records = Records([*row("flotilla", [2000.0, 3000.0, 4000.0]), *row("etcd", [1000.0, 1000.0, 4000.0])])
        expected = "| two-key transaction, 1,024 | 3,000 | 1,000 | 2.00 (1.00–3.00) | 1.00 (1.00–1.00) | 0, 0 | none |"
        self.assertEqual(rates(records).splitlines()[2], expected)

    def test_absent_figures_are_errors(self):
        self.assertRaises(FigureError, markdown.ratio, [1, 2], [1])
        for each in SECTIONS:
            with self.subTest(each.name), self.assertRaises(FigureError):
                each.render(Records([]))

    def test_numbers_keep_three_digits(self):
        numbers = [markdown.number(value) for value in (0.0624, 0.5, 9.996, 99.96, 12345.6, 7)]
        self.assertEqual(numbers, ["0.062", "0.50", "10.0", "100", "12,346", "7"])

    def test_plots_are_chosen_by_title(self):
        report = '<svg a="b">\n<text>CPU</text>\n<line/></svg><svg a="b">\n<text>memory</text>\nCPU</svg>'
        picture = plot.arrange(report, "CPU", ["put"])
        self.assertEqual(["<line/>" in picture, "memory" in picture, ">put<" in picture], [True, False, True])
