"""What the Python tests of job queues share: worker processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

# The arguments of large jobs.
LARGE_TEXTS = [os.urandom(size // 2).hex() for size in (3_000, 300_000)]


@contextmanager
def worker(*arguments: str, **environment: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs Python with these arguments in this folder. At the end it kills the process and its children."""
    process = subprocess.Popen(
        [sys.executable, *arguments], cwd=Path(__file__).parent, env={**os.environ, **environment}, start_new_session=True
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
