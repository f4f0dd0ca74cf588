"""The huey application of huey_jobs.py. REDIS_URL names its storage."""

import os

from harness import TIMEOUT_S
from huey import PriorityRedisHuey

# This storage keeps waiting tasks in a sorted set, as every one does with delayed tasks.
app = PriorityRedisHuey("work", url=f"{os.environ['REDIS_URL']}?socket_timeout={TIMEOUT_S}")
store = app.storage.conn


@app.task(retries=1, retry_delay=1)
def flaky(text: str, failures: int) -> None:
    if store.hincrby(f"runs:{failures}", text) <= failures:
        raise ValueError("out of order")


@app.task()
def echo(text: str) -> str:
    return text
