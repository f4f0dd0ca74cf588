"""A Celery application that is configured for Sentinel. `python celery_app.py FIRST END` enqueues the jobs with these numbers."""

import json
import os
import ssl
import sys
import time
from pathlib import Path

from celery import Celery
from kombu.transport.redis import QoS

TOKEN = os.environ["TOKEN"]
app = Celery(
    broker=";".join(f"sentinel://:{TOKEN}@{at['host']}:{at['port']}/2" for at in json.loads(os.environ["SENTINELS"]))
)
app.conf.broker_transport_options = {
    "master_name": "mymaster",
    "socket_timeout": 120,
    "sentinel_kwargs": {"password": TOKEN, "retry": None},
}
if authority := os.environ.get("FLOTILLA_CA_FILE"):
    app.conf.broker_use_ssl = {"ssl_ca_certs": authority, "ssl_cert_reqs": ssl.CERT_REQUIRED}
    app.conf.broker_transport_options["sentinel_kwargs"] |= {"ssl": True, "ssl_ca_certs": authority}
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1)


def note_failures(method, file: str, message_of):
    """Writes the job's number to `file` if the method fails, and changes nothing else."""

    def observed(qos, *arguments):
        message = message_of(qos, *arguments)
        try:
            return method(qos, *arguments)
        except Exception:
            with Path(file).open("a") as failures:
                failures.write(message.headers["argsrepr"].strip("(,)") + "\n")
            raise

    return observed


# Celery stores a job that it has popped with a second command, and drops the job if that fails.
QoS.append = note_failures(QoS.append, "celery.dropped", lambda _qos, message, _tag: message)
QoS.ack = note_failures(QoS.ack, "celery.unacknowledged", QoS.get)


@app.task(name="record")
def record(number: int) -> None:
    with Path("celery.runs").open("a") as runs:
        runs.write(f"{number}\n")
    while not Path("gate").exists():
        time.sleep(0.05)


if __name__ == "__main__":
    for job in range(int(sys.argv[1]), int(sys.argv[2])):
        record.delay(job)
