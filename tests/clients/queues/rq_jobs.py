"""RQ runs each job once, with results, dependencies, delays, retries, failures and commands to workers, when the producer and two
workers each use another node.

python rq_jobs.py PORT PORT PORT
"""

import sys
import time
from datetime import timedelta

import redis
import rq
from rq.command import send_shutdown_command, send_stop_job_command
from rq.exceptions import DuplicateJobError
from rq_tasks import flaky, meet, square
from harness import TIMEOUT_S, security, wait_for
from support import worker

JOBS = 8
urls = [f"{security.redis_url(port, 2)}?socket_timeout={2 * TIMEOUT_S}" for port in sys.argv[1:]]
store = redis.Redis.from_url(urls[0])
queue = rq.Queue(connection=store)


def start_worker(name, url):
    return worker("-m", "rq.cli", "worker", "--url", url, "--name", name, "--with-scheduler", "--logging_level", "critical")


def result(job):
    wait_for(f"{job.description} has finished", lambda: job.is_finished)
    return job.return_value()


store.flushdb()
unique = queue.enqueue(square, JOBS + 1, job_id="unique", unique=True)
try:
    queue.enqueue(square, JOBS + 1, job_id="unique", unique=True)
except DuplicateJobError:
    pass
else:
    raise AssertionError("a unique job was enqueued twice")

with start_worker("a", urls[1]) as first, start_worker("b", urls[2]) as second:
    assert sorted(map(result, [queue.enqueue(meet), queue.enqueue(meet)])) == ["a", "b"]
    assert sorted(each.name for each in rq.Worker.all(store)) == ["a", "b"]

    squares = queue.enqueue_many([rq.Queue.prepare_data(square, (n,)) for n in range(JOBS)])
    dependent = queue.enqueue(square, JOBS, depends_on=squares[-3:])
    # This one blocks on the job's stream of results.
    assert dependent.latest_result(timeout=TIMEOUT_S).return_value == JOBS**2
    assert [result(job) for job in [*squares, unique]] == [n * n for n in [*range(JOBS), JOBS + 1]]

    sent = time.time()
    delayed = queue.enqueue_in(timedelta(seconds=2), time.time)
    recovers = queue.enqueue(flaky, 2, retry=rq.Retry(max=2, interval=[0, 1]))
    fails = queue.enqueue(flaky, 2, retry=rq.Retry(max=1))
    # RQ rounds the due time down to a second.
    assert result(delayed) >= sent + 1
    assert result(recovers) == 3
    wait_for("the job has failed", lambda: fails.id in queue.failed_job_registry)
    assert "out of order" in fails.latest_result().exc_string
    queue.failed_job_registry.requeue(fails.id)
    assert result(fails) == 3

    endless = queue.enqueue(time.sleep, 3_600)
    wait_for("the endless job runs", lambda: endless.is_started)
    send_stop_job_command(store, endless.id)
    wait_for("the endless job has stopped", lambda: endless.is_stopped)

    for name in "ab":
        send_shutdown_command(store, name)
    assert (first.wait(TIMEOUT_S), second.wait(TIMEOUT_S)) == (0, 0)
assert store.hgetall("runs") == {str(n).encode(): b"1" for n in range(JOBS + 2)}
assert (queue.count, queue.started_job_registry.count, rq.Worker.count(store)) == (0, 0, 0)
print(f"RQ {rq.VERSION}: passed")
