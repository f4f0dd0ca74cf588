"""Runs Kafka Connect 3.9 and Java's client 4.3 against three nodes, and kills one of them at the end.

JARS is the folder that jars.py has filled. A CHECK is `connect` or a name in Main.java.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import time
from pathlib import Path

from harness import TIMEOUT_S, Cluster, fetch, is_ok, retry, security

# Short runs spend less time in a JVM that optimises little.
JVM_FLAGS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m"]
JETTY = [f"/usr/share/java/jetty9-{part}.jar" for part in ("security", "servlet", "util-ajax")]
SETTINGS = ["services.kafka.group_consumer_heartbeat_interval_ms=500"]


def check_connect(cluster: Cluster, jars: Path, port: int) -> None:
    """A distributed worker copies a file through a topic. Its exactly-once source continues at its offset after a restart."""
    began, url = time.monotonic(), f"http://127.0.0.1:{port}"
    settings = {
        "bootstrap.servers": ",".join(cluster.addresses("kafka")),
        "group.id": "connect",
        "listeners": url,
        "plugin.discovery": "service_load",
        "exactly.once.source.support": "enabled",
        "offset.flush.interval.ms": 500,
        "consumer.isolation.level": "read_committed",
        **{f"{part}.converter": "org.apache.kafka.connect.storage.StringConverter" for part in ("key", "value")},
        **{f"{part}.storage.topic": f"connect-{part}" for part in ("config", "offset", "status")},
    }
    properties, source, sink = (cluster.folder / name for name in ("worker.properties", "source", "sink"))
    logins = [line for prefix in ("", "admin.", "consumer.", "producer.") for line in security.kafka_java(prefix)]
    properties.write_text("\n".join([*logins, *(f"{name}={value}" for name, value in settings.items())]))
    source.touch()
    sink.touch()
    classes = ":".join([f"{jars}/connect-3.9/*", *JETTY])
    worker = cluster.start(
        "java", *JVM_FLAGS, "-cp", classes, "org.apache.kafka.connect.cli.ConnectDistributed", properties
    )
    cluster.wait_until("the worker is ready", lambda: is_ok(f"{url}/health"))

    def call(method: str, path: str, body: object = None) -> None:
        # A worker answers 409 while it rebalances.
        retry(
            lambda: fetch(
                method, f"{url}/connectors/{path}", json.dumps(body).encode(), {"Content-Type": "application/json"}
            )
        )

    def copy(numbers: range) -> None:
        with source.open("a") as file:
            file.writelines(f"line {number}\n" for number in numbers)
        cluster.wait_until("the sink has the lines", lambda: sink.stat().st_size >= source.stat().st_size)
        assert sink.read_text() == source.read_text()

    call("PUT", "source/config", {"connector.class": "FileStreamSource", "file": str(source), "topic": "lines"})
    call("PUT", "sink/config", {"connector.class": "FileStreamSink", "file": str(sink), "topics": "lines"})
    copy(range(100))
    call("POST", "source/tasks/0/restart")
    copy(range(100, 200))
    worker.stop()
    print(f"kafka-java: connect passed in {time.monotonic() - began:.1f} s", flush=True)


def check_client(cluster: Cluster, jars: Path, checks: list[str]) -> None:
    classes = f"{jars}/client-4.3/*:{cluster.folder}"
    javac = ["javac", *(f"-J{flag}" for flag in JVM_FLAGS), "-proc:none", "-cp", classes, "-d", str(cluster.folder)]
    subprocess.run([*javac, *Path(__file__).parent.glob("*.java")], check=True)
    token = cluster.command("token", "create", "shop", "--role=write", "--service=kafka", "--keys=topics/shop.").strip()
    flags = [f"-Dbrokers={','.join(cluster.addresses('kafka'))}", f"-Dtoken={token}", *security.kafka_java("-Dlogin.")]
    flags += [f"-Dpid.{node}={process.pid}" for node, process in cluster.nodes.items()]
    # The client logs the errors that checks provoke, so its log is shown only after a failure.
    flags += [
        "-Dlog4j.provider=org.apache.logging.log4j.simple.internal.SimpleProvider",
        "-Dlog4j2.simplelogLevel=WARN",
    ]
    client = cluster.start("java", *JVM_FLAGS, *flags, "-cp", classes, "Main", *checks, stdout=None)
    assert client.popen.wait(5 * TIMEOUT_S) == 0, "a check of Java's client failed"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("jars", type=Path, metavar="JARS")
    parser.add_argument("--port", type=int, default=9740, help="the first of 10 ports")
    parser.add_argument("checks", nargs="*", metavar="CHECK")
    arguments = parser.parse_intermixed_args()
    port, jars, checks = arguments.port, arguments.jars.resolve(), arguments.checks
    with Cluster(arguments.binary, {"http": port, "peer": port + 3, "kafka": port + 6}) as cluster:
        cluster.start_test_nodes(SETTINGS, tokens="optional")
        cluster.log_in("kafka")
        if not checks or "connect" in checks:
            check_connect(cluster, jars, port + 9)
        if checks != ["connect"]:
            check_client(cluster, jars, [check for check in checks if check != "connect"])


if __name__ == "__main__":
    main()
