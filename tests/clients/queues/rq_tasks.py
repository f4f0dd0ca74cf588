"""The functions that the workers of rq_jobs.py run."""

from __future__ import annotations

import time

from rq import get_current_job


def square(n: int) -> int:
    get_current_job().connection.hincrby("runs", str(n))
    return n * n


def meet() -> str:
    """Returns once two of these run at the same time, which takes both workers."""
    job = get_current_job()
    job.connection.sadd("met", job.worker_name)
    while job.connection.scard("met") < 2:
        time.sleep(0.1)
    return job.worker_name


def flaky(failures: int) -> int:
    job = get_current_job()
    attempt = job.connection.hincrby("attempts", job.id)
    if attempt <= failures:
        raise ValueError("out of order")
    return attempt
