"""Kills the master again and again while Sidekiq and Celery fetch jobs, and counts the jobs that are lost or run twice.

python job_losses.py FLOTILLA [--kills COUNT] [--redis]

With --redis, the same applications use three redis-server with three sentinels, for comparison. Otherwise the script fails if a job is
lost that no worker has received.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import time
from collections import Counter
from pathlib import Path

import redis
from applications import JOB_DATABASES, JobApplications
from harness import Cluster, Process, Sandbox, installed, retry, security, wait_for

PASSWORD = "secret"
# Enough for each application to be still fetching when Celery has run a few.
JOBS_PER_KILL = {"sidekiq": 600, "celery": 30}
# How long the last jobs get to return to their lists.
RECOVERY_S = 40


def start_redis(sandbox: Sandbox, port: int) -> tuple[list[int], dict[int, Process]]:
    """Returns the sentinels' ports, and the servers by their ports. They sync each write, as flotilla does."""
    program, servers = installed("redis-server"), {}
    for index in range(3):
        common = f"bind 127.0.0.1\nrequirepass {PASSWORD}\n"
        server, sentinel = sandbox.folder / f"{index}.conf", sandbox.folder / f"sentinel{index}.conf"
        server.write_text(
            f"{common}port {port + index}\nmasterauth {PASSWORD}\nappendonly yes\nappendfsync always\nappenddirname {index}\n"
            f"dbfilename {index}.rdb\nrepl-diskless-sync-delay 0\n" + (f"replicaof 127.0.0.1 {port}\n" if index else "")
        )
        sentinel.write_text(
            f"{common}port {port + 3 + index}\nsentinel monitor mymaster 127.0.0.1 {port} 2\nsentinel auth-pass mymaster {PASSWORD}\n"
            "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 3000\n"
        )
        servers[port + index] = sandbox.start(program, server)
        sandbox.start(program, sentinel, "--sentinel")
    return [port + 3 + index for index in range(3)], servers


class KillSeries:
    def __init__(self, sandbox: Sandbox, sentinels: list[int], servers: dict[int, Process], password: str) -> None:
        self.sentinels, self.servers, self.password = sentinels, servers, password
        environment = sandbox.client_environment() | {
            "SENTINELS": json.dumps([{"host": "127.0.0.1", "port": port} for port in sentinels]),
            "TOKEN": password,
        }
        self.applications = JobApplications(sandbox, environment)

    def connect(self, port: int, db: int = 0) -> redis.Redis:
        login = security.redis_py() | {"password": self.password}
        return redis.Redis("127.0.0.1", port, db, **login, decode_responses=True, protocol=2, retry=None)

    def wait_for_master(self) -> int:
        """Its port, once all sentinels know each other and agree, and Redis' replicas are connected."""

        def agreed() -> int | None:
            views = [self.connect(port).sentinel_masters().get("mymaster") for port in self.sentinels]
            ports = {view and view["num-other-sentinels"] == 2 and view["port"] for view in views}
            if len(ports) > 1 or not (port := ports.pop()):
                return None
            if port in self.sentinels:
                return port
            replicas = self.connect(self.sentinels[0]).sentinel_slaves("mymaster")
            linked = [
                replica
                for replica in replicas
                if replica.get("master-link-status") == "ok" and replica["flags"] == "slave"
            ]
            return port if len(linked) == 2 == self.connect(port).info("replication")["connected_slaves"] else None

        return wait_for("a master", lambda: retry(agreed, redis.RedisError))

    def kill_while_fetching(self, round_number: int) -> None:
        applications, master = self.applications, self.wait_for_master()
        applications.close_gate()
        ends = {name: count * (round_number + 1) for name, count in JOBS_PER_KILL.items()}
        for name, count in JOBS_PER_KILL.items():
            applications.enqueue(name, range(ends[name] - count, ends[name]))

        def progress(name: str) -> int:
            return len({job for job in applications.runs(name) if job >= ends[name] - JOBS_PER_KILL[name]})

        wait_for("each worker to have a job", lambda: all(map(progress, ends)))
        applications.open_gate()
        wait_for("busy workers", lambda: progress("celery") > 1 and progress("sidekiq") > 3, interval_s=0.002)
        began, done = time.monotonic(), progress("celery")
        wait_for("three more jobs", lambda: progress("celery") >= done + 3, interval_s=0.002)
        # The kill may meet any step of a job.
        time.sleep(random.uniform(0, time.monotonic() - began))
        self.servers[master].stop()
        idle = [name for name in ends if progress(name) == JOBS_PER_KILL[name]]
        print(f"kill {round_number + 1}" + (f": {idle} had already finished" if idle else ""), flush=True)
        wait_for(
            lambda: f"the last jobs: {list(map(progress, ends))}",
            lambda: all(max(applications.runs(name)) >= end - 3 for name, end in ends.items()),
        )
        self.servers[master].restart()

    def held_jobs(self, name: str) -> set[int]:
        """The jobs that Celery will run after their visibility timeout."""
        unacked = self.connect(self.wait_for_master(), JOB_DATABASES[name]).hvals("unacked")
        return {int(json.loads(entry)[0]["headers"]["argsrepr"].strip("(,)")) for entry in unacked}

    def missing_jobs(self, name: str, kills: int) -> set[int]:
        return set(range(JOBS_PER_KILL[name] * kills)).difference(self.held_jobs(name), self.applications.runs(name))

    def lost_by_server(self, name: str, kills: int) -> set[int]:
        return self.missing_jobs(name, kills).difference(self.applications.dropped(name))

    def run(self, kills: int) -> bool:
        """Prints the counts, and returns whether the server has lost no job."""
        applications = self.applications
        self.wait_for_master()
        workers = applications.start_workers()
        for round_number in range(kills):
            self.kill_while_fetching(round_number)

        # An item that returns late can be a duplicate too, so this waits for the whole time.
        time.sleep(RECOVERY_S)
        for worker in workers:
            worker.stop()
        for name in JOBS_PER_KILL:
            lost, runs = self.lost_by_server(name, kills), Counter([*applications.runs(name), *self.held_jobs(name)])
            repeated = {job for job, times in runs.items() if times > 1}
            by_server = repeated.difference(applications.unacknowledged(name))
            print(
                f"{name}, {kills} kills: lost {len(lost)} by the server, {len(self.missing_jobs(name, kills) - lost)} by the worker; "
                f"repeated {len(by_server)} by the server, {len(repeated - by_server)} by the worker"
            )
        return not any(self.lost_by_server(name, kills) for name in JOBS_PER_KILL)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=Path)
    parser.add_argument("--kills", type=int, default=5)
    parser.add_argument("--redis", action="store_true")
    parser.add_argument("--port", type=int, default=8685)
    options = parser.parse_args()
    port = options.port
    if options.redis:
        with Sandbox() as sandbox:
            KillSeries(sandbox, *start_redis(sandbox, port), PASSWORD).run(options.kills)
        return
    with Cluster(options.binary, {"http": port, "peer": port + 3, "redis": port + 6}) as cluster:
        cluster.start_test_nodes(tokens="required")
        nodes = {cluster.port_of("redis", node): cluster.nodes[node] for node in cluster.ids}
        token = cluster.command("token", "create", "app", "--role=write", "--service=redis").strip()
        is_complete = KillSeries(cluster, list(nodes), nodes, token).run(options.kills)
    sys.exit(0 if is_complete else 1)


if __name__ == "__main__":
    main()
