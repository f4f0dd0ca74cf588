"""huey runs small and large tasks once, with results, delays, retries and failures, when the producer and two workers each use
another node.

python huey_jobs.py PORT PORT PORT
"""

import os
import sys

import huey
from harness import TIMEOUT_S, security, wait_for
from support import LARGE_TEXTS, worker

urls = [security.redis_url(port, 10) for port in sys.argv[1:]]
os.environ["REDIS_URL"] = urls[0]

from huey_tasks import app, echo, flaky, store

TEXTS = ["small", *LARGE_TEXTS]
RUNS_BY_FAILURES = {0: b"1", 1: b"2", 2: b"2"}


def start_worker(url):
    return worker("-m", "huey.bin.huey_consumer", "huey_tasks.app", "--quiet", "--no-periodic", REDIS_URL=url)


def have_all_run():
    return all(
        store.hmget(f"runs:{failures}", TEXTS) == [runs] * len(TEXTS) for failures, runs in RUNS_BY_FAILURES.items()
    )


store.flushdb()
with start_worker(urls[1]), start_worker(urls[2]):
    delayed = [echo.schedule((text,), delay=2) for text in TEXTS]
    for text in TEXTS:
        for failures in RUNS_BY_FAILURES:
            flaky(text, failures)
    assert [result.get(blocking=True, timeout=TIMEOUT_S) for result in delayed] == TEXTS
    wait_for("every task has run, recovered or failed", have_all_run)
    assert (app.pending_count(), app.scheduled_count()) == (0, 0)
print(f"huey {huey.__version__}: passed")
