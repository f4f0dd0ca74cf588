"""The Celery application of celery_jobs.py. REDIS_URL names its broker and result backend."""

from __future__ import annotations

import os
import time

import redis
from celery import Celery, Task
from harness import TIMEOUT_S

URL = os.environ["REDIS_URL"]
app = Celery("celery_tasks", broker=URL, backend=URL)
app.conf.update(worker_send_task_events=True, task_acks_late=True, worker_prefetch_multiplier=1)
app.conf.update(broker_transport_options={"socket_timeout": TIMEOUT_S}, redis_socket_timeout=TIMEOUT_S)
store = redis.Redis.from_url(URL, decode_responses=True, socket_timeout=TIMEOUT_S)


@app.task
def square(n: int) -> int:
    store.hincrby("runs", str(n))
    return n * n


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(bind=True)
def meet(self: Task) -> str:
    """Returns once two of these run at the same time, which takes both workers."""
    store.sadd("met", self.request.hostname)
    while store.scard("met") < 2:
        time.sleep(0.1)
    return self.request.hostname


@app.task
def clock() -> float:
    return time.time()


@app.task(bind=True, max_retries=2, default_retry_delay=0.2)
def flaky(self: Task, failures: int, text: str = "") -> int | str:
    if self.request.retries < failures:
        raise self.retry(exc=ValueError("out of order"))
    return text or self.request.retries
