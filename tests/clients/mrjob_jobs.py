"""Stock mrjob programs through `flotilla mapreduce hadoop`: a word count, a job of two steps, and one with a file sent along.

python mrjob_jobs.py FLOTILLA HOST:PORT      the binary, and a node of a cluster with a worker

Started by mrjob with other arguments, this file is the job itself.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from mrjob.job import MRJob
from mrjob.step import MRStep

TEXT = "the quick brown fox\njumps over the lazy dog\nthe end\n" * 200
STOP_WORDS = "stop-words.txt"


class Words(MRJob):
    """Counts words, or with --most finds the most frequent one; skips the words listed in a file."""

    def configure_args(self) -> None:
        """Adds the options that distinguish the three jobs."""
        super().configure_args()
        self.add_passthru_arg("--most", action="store_true")
        self.add_file_arg("--stop-words")

    def steps(self) -> list[MRStep]:
        """One step, or two."""
        count = MRStep(mapper_init=self.read, mapper=self.split, combiner=self.add, reducer=self.add)
        return [count, MRStep(mapper=self.gather, reducer=self.first)] if self.options.most else [count]

    def read(self) -> None:
        """Reads the file that was sent along."""
        path = self.options.stop_words
        self.left_out = set(Path(path).read_text().split()) if path else set()

    def split(self, _: None, line: str) -> Iterator[tuple[str, int]]:
        """Emits each word with a count of 1."""
        for word in line.split():
            if word not in self.left_out:
                yield word, 1
            else:
                self.increment_counter("words", "left out")

    def add(self, word: str, counts: Iterator[int]) -> Iterator[tuple[str, int]]:
        """Sums one word's counts."""
        yield word, sum(counts)

    def gather(self, word: str, count: int) -> Iterator[tuple[None, tuple[int, str]]]:
        """All words to one reducer."""
        yield None, (count, word)

    def first(self, _: None, counted: Iterator[tuple[int, str]]) -> Iterator[tuple[str, int]]:
        """The most frequent."""
        count, word = max(counted)
        yield word, count


def run(flotilla: str, node: str, folder: Path, *more: str) -> tuple[dict[str, int], str]:
    """Returns one job's output and mrjob's log."""
    jar = folder / "streaming.jar"
    jar.touch()
    hadoop = f"{flotilla} mapreduce hadoop --root {folder / 'hdfs'}"
    command = [
        sys.executable, __file__, "-r", "hadoop", "--hadoop-bin", hadoop, "--hadoop-streaming-jar", str(jar),
        "--no-conf", *more, str(folder / "text"),
    ]  # fmt: skip
    environment = {**os.environ, "FLOTILLA_NODES": node, "PYTHONDONTWRITEBYTECODE": "1"}
    ran = subprocess.run(command, capture_output=True, text=True, timeout=300, env=environment, check=False)
    assert ran.returncode == 0, ran.stderr
    pairs = (line.split("\t") for line in ran.stdout.splitlines())
    return {word.strip('"'): int(count) for word, count in pairs}, ran.stderr


def main() -> None:
    """Runs the three jobs, and compares their results with Python's counts."""
    flotilla, node = sys.argv[1:]
    expected = dict(Counter(TEXT.split()))
    with tempfile.TemporaryDirectory(prefix="flotilla-mrjob-") as name:
        folder = Path(name)
        (folder / "text").write_text(TEXT)
        (folder / STOP_WORDS).write_text("the over\n")
        assert run(flotilla, node, folder)[0] == expected
        assert run(flotilla, node, folder, "--most")[0] == {"the": expected["the"]}
        found, job_log = run(flotilla, node, folder, "--stop-words", str(folder / STOP_WORDS))
        assert found == {word: count for word, count in expected.items() if word not in ("the", "over")}
        assert "left out=800" in job_log, job_log
        # The jobs have removed their files from the cluster's HDFS substitute.
        left = [path for path in (folder / "hdfs").rglob("*") if path.is_file()]
        assert not left, left
    print("mrjob: 3 passed, 0 failed")


if __name__ == "__main__":
    if len(sys.argv) == 3 and ":" in sys.argv[2]:
        main()
    else:
        Words.run()
