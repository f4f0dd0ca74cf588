"""Stock clients that are configured for Sentinel continue when their node is killed, paused or cut off.

python failover.py FLOTILLA [--limit SECONDS] [--port PORT] [ROUND...]

Prints each client's longest pause. `--limit 3` uses the manual's timeouts and checks its promises, which needs an idle machine.
Without FLOTILLA_FULL_ROUNDS=1, only the rounds info, events and jobs run by default.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path

import redis
from applications import JOB_DATABASES, WORKER_THREADS, JobApplications
from harness import TIMEOUT_S, Cluster, RelayedCluster, retry, security, wait_for

HERE = Path(__file__).resolve().parent
WRITERS = {
    "redis-py": (sys.executable, "writer.py"),
    "ioredis": ("node", "writer.cjs"),
    "redis-rb": ("ruby", "writer.rb"),
}
# A connection's ID, divided by this, is its node.
IDS_PER_NODE = 10**12


class Deployment:
    """A cluster that requires tokens, and the clients that write to it."""

    def __init__(self, cluster: Cluster, limit_s: float | None) -> None:
        self.cluster, self.limit_s = cluster, limit_s
        cluster.command(
            "token", "create", "app", "--role", "write", "--service", "redis", "--to", str(cluster.folder / "token")
        )
        self.token = (cluster.folder / "token").read_text().strip()
        addresses = (address.split(":") for address in cluster.addresses("redis"))
        self.sentinels = [{"host": host, "port": int(port)} for host, port in addresses]
        self.environment = cluster.client_environment() | {
            "SENTINELS": json.dumps(self.sentinels),
            "TOKEN": self.token,
            "TIMEOUT_S": "0.5" if limit_s else "5",
        }
        self.wait_for_agreement()
        # For each client, the time and the node of each write.
        self.writes: dict[str, list[tuple[float, int]]] = {name: [] for name in WRITERS}
        for name, (interpreter, script) in WRITERS.items():
            writer = cluster.start(interpreter, HERE / script, env=self.environment, stdout=subprocess.PIPE)
            threading.Thread(target=self.follow, args=(name, writer.popen.stdout), daemon=True).start()

    def follow(self, name: str, lines: Iterable[bytes]) -> None:
        for line in lines:
            self.writes[name].append((time.monotonic(), int(line) // IDS_PER_NODE))

    def connect(self, node: int, db: int = 0) -> redis.Redis:
        options = {"password": self.token, "socket_timeout": TIMEOUT_S, "decode_responses": True, "protocol": 2}
        return redis.Redis(**self.sentinels[node - 1], db=db, **security.redis_py() | options)

    def wait_for_agreement(self) -> int:
        """Returns the master once all nodes see each other and name the same."""

        def named_by(node: int) -> int | None:
            master = self.connect(node).sentinel_masters().get("mymaster")
            return int(str(master["runid"]), 16) if master and master["num-other-sentinels"] == 2 else None

        def agreed() -> int | None:
            named = retry(lambda: set(map(named_by, self.cluster.ids)), redis.RedisError)
            return named.pop() if len(named) == 1 else None

        return wait_for("the sentinels to agree", agreed)

    def wait_for_writes(self, avoiding: int | None = None) -> None:
        since = time.monotonic()

        def stalled() -> list[str]:
            return [
                name
                for name, writes in self.writes.items()
                if sum(at > since and node != avoiding for at, node in writes) < 3
            ]

        wait_for(lambda: f"writes of {stalled()}", lambda: not stalled())

    def fail_master(self, fault: str, begin: Callable[[int], object], end: Callable[[int], object]) -> None:
        self.wait_for_writes()
        victim = self.wait_for_agreement()
        # The worst case: the cluster needs an election too.
        wait_for(
            "the master to lead", lambda: self.cluster.try_command("group", "lead", "g1", f"n{victim}").returncode == 0
        )
        self.wait_for_writes()
        first = {name: len(writes) - 1 for name, writes in self.writes.items()}
        begin(victim)
        self.wait_for_writes(avoiding=victim)
        end(victim)
        master = self.wait_for_agreement()
        self.wait_for_writes()
        for name, index in first.items():
            times, nodes = zip(*self.writes[name][index:], strict=True)
            pause = max(later - earlier for earlier, later in itertools.pairwise(times))
            route = [node for node, _ in itertools.groupby(nodes)]
            print(f"{pause:5.1f} s  {name}, {fault}: nodes {route}", flush=True)
            assert not self.limit_s or (pause <= self.limit_s and route == [victim, master])

    def kill(self) -> None:
        nodes = self.cluster.nodes
        self.fail_master("killed", lambda node: nodes[node].stop(), lambda node: nodes[node].restart())

    def pause(self) -> None:
        nodes = self.cluster.nodes
        self.fail_master(
            "paused",
            lambda node: nodes[node].send_signal(signal.SIGSTOP),
            lambda node: nodes[node].send_signal(signal.SIGCONT),
        )

    def cut_off(self) -> None:
        self.fail_master("cut off", self.cluster.cut_off, lambda _: self.cluster.heal())

    def info(self) -> None:
        """Every node reports the keys of the whole cluster, and can unblock a client of another."""
        store, other = self.connect(1, db=3), self.connect(2)
        store.pipeline().set("a", "x" * 50_000, ex=3_600).hset("b", mapping={"one": 1, "two": 2}).execute()
        info = wait_for("the keys", lambda: (info := other.info("all")).get("db3", {}).get("keys") == 2 and info)
        assert info["db3"]["expires"] == 1 and 3_000_000 < info["db3"]["avg_ttl"] <= 3_600_000, info
        assert 50_000 < info["used_memory"] < info["used_memory_rss"] and "keyspace_estimated" not in info, info
        client, blocked = store.client_id(), threading.Thread(target=store.blpop, args=(["empty"],), daemon=True)
        blocked.start()
        wait_for("the client to block", lambda: other.client_unblock(client))
        wait_for("BLPOP to return", lambda: not blocked.is_alive())

    def events(self) -> None:
        """Subscribers learn of a failover, and a publisher cannot fake one."""
        sentinel = self.connect(1)
        with sentinel.pubsub() as events:
            events.subscribe("+switch-master")
            events.psubscribe("+sw*")
            messages = events.listen()
            assert [next(messages)["type"] for _ in range(2)] == ["subscribe", "psubscribe"]
            sentinel.publish("+switch-master", "forged")
            retry(lambda: sentinel.sentinel_failover("mymaster"), redis.ResponseError)
            addresses = [f"{at['host']} {at['port']}" for at in self.sentinels]
            expected = [f"mymaster {old} {new}" for old, new in itertools.permutations(addresses, 2)]
            for kind in ("message", "pmessage"):
                message = next(messages)
                assert message["type"] == kind and message["data"] in expected, message

    def jobs(self) -> None:
        """Kills the master under Sidekiq and Celery, while all their threads are within a job."""
        applications, nodes, jobs = JobApplications(self.cluster, self.environment), self.cluster.nodes, range(10)

        def kill(node: int) -> None:
            nodes[node].stop()
            applications.open_gate()

        def restart_when_done(node: int) -> None:
            wait_for(
                lambda: f"all jobs: {list(map(applications.runs, WORKER_THREADS))}",
                lambda: all(set(applications.runs(name)) == set(jobs) for name in WORKER_THREADS),
            )
            nodes[node].restart()

        for name, db in JOB_DATABASES.items():
            self.connect(1, db).flushdb()
            applications.enqueue(name, jobs)
        workers = applications.start_workers()
        wait_for(
            "each thread to have a job",
            lambda: all(len(applications.runs(name)) == threads for name, threads in WORKER_THREADS.items()),
        )
        self.fail_master("killed", kill, restart_when_done)
        for name, worker in zip(WORKER_THREADS, workers, strict=True):
            worker.stop()
            repeated = [number for number, times in Counter(applications.runs(name)).items() if times > 1]
            print(f"{name}: all {len(jobs)} jobs ran, {len(repeated)} of them twice", flush=True)
            # As with Redis, Celery repeats a job whose acknowledgement was lost with the connection.
            assert len(repeated) <= (name == "celery"), repeated
        print(f"celery: {self.connect(1, db=2).hlen('unacked')} jobs wait for their visibility timeout", flush=True)


def check_tls(binary: Path, port: int, limit_s: float | None) -> None:
    """Clients verify the advertised name."""

    class AdvertisingCluster(Cluster):
        def node_settings(self, node: int) -> dict[str, object]:
            return super().node_settings(node) | {
                "services.redis.advertise": f"localhost:{self.port_of('redis', node)}"
            }

    with AdvertisingCluster(binary, {"http": port, "peer": port + 3, "redis": port + 6}) as cluster:
        cluster.start_test_nodes(always_secure=True)
        deployment = Deployment(cluster, limit_s)
        assert wait_for("a master", deployment.connect(1).sentinel_masters)["mymaster"]["ip"] == "localhost"
        deployment.kill()


def main() -> None:
    longer = ["pause", "cut_off", "tls"] if os.environ.get("FLOTILLA_FULL_ROUNDS") == "1" else []
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=Path)
    # After the round events, clients are at different nodes.
    parser.add_argument("rounds", nargs="*", default=["info", "jobs", *longer, "events"])
    parser.add_argument("--limit", type=float)
    parser.add_argument("--port", type=int, default=8685)
    options = parser.parse_intermixed_args()
    with RelayedCluster(
        options.binary, {"http": options.port, "redis": options.port + 1, "peer": options.port + 2}
    ) as cluster:
        cluster.start_test_nodes(tokens="required")
        deployment = Deployment(cluster, options.limit)
        for name in options.rounds:
            if name != "tls":
                getattr(deployment, name)()
    if "tls" in options.rounds:
        check_tls(options.binary, options.port, options.limit)


if __name__ == "__main__":
    main()
