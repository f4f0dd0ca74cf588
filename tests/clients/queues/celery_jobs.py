"""Celery runs each task once, with results, chords, delays, retries, failures, events and remote control, when the producer and
two workers each use another node.

python celery_jobs.py PORT PORT PORT
"""

import os
import sys
import threading
import time

import celery
from harness import TIMEOUT_S, security, wait_for
from support import LARGE_TEXTS, worker

urls = [security.redis_url(port, 1) + ("?ssl_cert_reqs=required" if security.authority() else "") for port in sys.argv[1:]]
os.environ["REDIS_URL"] = urls[0]

from celery_tasks import app, clock, flaky, meet, square, store, total  # noqa: E402

JOBS = 10
events = []


def start_worker(name, url, pool):
    options = ["--hostname", f"{name}@test", "--pool", pool, "--concurrency", "1", "--loglevel", "critical"]
    return worker("-m", "celery", "--quiet", "--app", "celery_tasks", "worker", *options, REDIS_URL=url, C_FORCE_ROOT="1")


def record_events():
    with app.connection() as connection:
        app.events.Receiver(connection, handlers={"*": events.append}).capture(wakeup=False)


def event_types(result):
    return sorted(event["type"] for event in events if event.get("uuid") == result.id)


store.flushdb()
threading.Thread(target=record_events, daemon=True).start()
with start_worker("a", urls[1], "prefork") as first, start_worker("b", urls[2], "threads") as second:
    wait_for("both workers answer a ping", lambda: len(app.control.ping(timeout=2, limit=2)) == 2)
    wait_for("both workers' heartbeats arrive", lambda: len({event["hostname"] for event in events}) == 2)
    assert sorted(celery.group(meet.s(), meet.s())().get(TIMEOUT_S)) == ["a@test", "b@test"]

    squares = celery.chord((square.s(n) for n in range(JOBS)), total.s())()
    assert squares.get(TIMEOUT_S) == sum(n * n for n in range(JOBS))
    assert (square.s(JOBS) | square.s())().get(TIMEOUT_S) == JOBS**4

    sent = time.time()
    delayed, recovers, fails = clock.apply_async(countdown=1), flaky.delay(2), flaky.delay(3)
    assert delayed.get(TIMEOUT_S) >= sent + 1
    assert recovers.get(TIMEOUT_S) == 2
    assert isinstance(fails.get(TIMEOUT_S, propagate=False), ValueError) and fails.state == "FAILURE"
    wait_for("the success is reported", lambda: event_types(delayed) == ["task-received", "task-started", "task-succeeded"])
    wait_for("the failure is reported", lambda: {"task-retried", "task-failed"} <= set(event_types(fails)))

    for text in LARGE_TEXTS:
        delayed, recovers, fails = flaky.apply_async((0, text), countdown=0.5), flaky.delay(1, text), flaky.delay(3, text)
        assert delayed.get(TIMEOUT_S) == recovers.get(TIMEOUT_S) == text
        assert isinstance(fails.get(TIMEOUT_S, propagate=False), ValueError)

    wait_for("every task is acknowledged", lambda: not store.exists("celery", "unacked", "unacked_index"))
    app.control.shutdown()
    assert (first.wait(TIMEOUT_S), second.wait(TIMEOUT_S)) == (0, 0)
assert store.hgetall("runs") == {str(n): "1" for n in [*range(JOBS + 1), JOBS**2]}
print(f"Celery {celery.__version__}: passed")
