"""A Celery application. As a program, it sends one job at a time and waits for its result."""

import os
import socket
import threading
from contextlib import suppress

from celery import Celery, exceptions
from steps import APPLICATION, configure, repeat, report

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
configure("Celery", app=app, socket=socket)


@app.task(name="echo")
def echo(owner: str) -> str:
    report("Celery, worker", owner)
    return owner


def run_job() -> None:
    """Celery may drop a job. The timeouts grow so that a busy machine's worker catches up."""
    for timeout_s in (2, 2, 4, 8, 16):
        with suppress(exceptions.TimeoutError):
            report("Celery, result", echo.delay(APPLICATION).get(timeout=timeout_s))
            return


if __name__ == "__main__":
    repeat(run_job)
    threading.Event().wait()
