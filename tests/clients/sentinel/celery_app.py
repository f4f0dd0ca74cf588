"""A Celery application that is configured for Sentinel. `python celery_app.py COUNT` enqueues its jobs."""

import json
import os
import sys
import time
from pathlib import Path

from celery import Celery

TOKEN = os.environ["TOKEN"]
app = Celery(
    broker=";".join(f"sentinel://:{TOKEN}@{at['host']}:{at['port']}/2" for at in json.loads(os.environ["SENTINELS"]))
)
app.conf.broker_transport_options = {
    "master_name": "mymaster",
    "socket_timeout": 120,
    "sentinel_kwargs": {"password": TOKEN, "retry": None},
}
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1)


@app.task(name="record")
def record(number: int) -> None:
    with Path("celery.runs").open("a") as runs:
        runs.write(f"{number}\n")
    while not Path("gate").exists():
        time.sleep(0.05)


if __name__ == "__main__":
    for job in range(int(sys.argv[1])):
        record.delay(job)
