"""Spark's standby master takes over, with the worker, when the active one dies together with a node."""

import json
from pathlib import Path

import harness
from harness import security
from servers import PASSWORD, LoginCluster


def fail_over_with_sasl(cluster: LoginCluster, python: Path) -> None:
    cluster.serve()
    cluster.create_login("spark")
    jaas, module = cluster.folder / "jaas.conf", "org.apache.zookeeper.server.auth.DigestLoginModule"
    jaas.write_text(f'Client {{ {module} required username="spark" password="{PASSWORD}"; }};')
    fail_over(cluster, python, [f"java.security.auth.login.config={jaas}", "zookeeper.fips-mode=false"])


def fail_over_with_certificate(cluster: LoginCluster, python: Path) -> None:
    folder = cluster.issue_certificate("spark")
    cluster.serve(f"services.zookeeper.client_authority={folder}/authority.pem")
    cluster.create_token("spark", "--zookeeper-subject=CN=spark")
    fail_over(cluster, python, [f"zookeeper.ssl.keyStore.location={folder}/spark-keystore.pem"])


def fail_over(cluster: LoginCluster, python: Path, login: list[str]) -> None:
    home = next(python.parents[1].glob("lib/*/site-packages/pyspark"))
    properties = ["spark.deploy.recoveryMode=ZOOKEEPER", f"spark.deploy.zookeeper.url={cluster.connect_string()}"]
    properties += ["zookeeper.client.secure=true", f"zookeeper.ssl.trustStore.location={security.authority()}"]
    properties += ["zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty", *login]
    # Both masters would want its port.
    properties.append("spark.master.rest.enabled=false")

    active = SparkDaemon(cluster, home, properties, "master.Master")
    cluster.wait_until("a master is elected", lambda: active.status() == ("ALIVE", []))
    standby = SparkDaemon(cluster, home, properties, "master.Master")
    masters = f"spark://127.0.0.1:{active.port},127.0.0.1:{standby.port}"
    SparkDaemon(cluster, home, [], "worker.Worker", "--work-dir", str(cluster.folder / "work"), masters)
    cluster.wait_until("the worker registers", lambda: active.status() == ("ALIVE", ["ALIVE"]))
    cluster.wait_until("the other master waits", lambda: standby.status() == ("STANDBY", []))

    cluster.command("token", "rotate", "spark")
    active.process.stop()
    cluster.nodes[1].stop()
    harness.wait_for("the failover", lambda: standby.status() == ("ALIVE", ["ALIVE"]))
    # A worker can also register anew, but only a master that has read its znode calls it.
    harness.wait_for("the recovery", lambda: b"Master has changed" in (cluster.folder / "log").read_bytes())


class SparkDaemon:
    def __init__(self, sandbox: harness.Sandbox, home: Path, properties: list[str], role: str, *arguments: str) -> None:
        self.port, self.web_port = harness.free_port(), harness.free_port()
        environment = sandbox.client_environment() | {"SPARK_HOME": str(home), "SPARK_LOCAL_IP": "127.0.0.1"}
        environment["SPARK_DAEMON_JAVA_OPTS"] = " ".join(["-XX:TieredStopAtLevel=1", *(f"-D{it}" for it in properties)])
        flags = ["--host", "127.0.0.1", "--port", str(self.port), "--webui-port", str(self.web_port), *arguments]
        self.process = sandbox.start(
            home / "bin/spark-class", f"org.apache.spark.deploy.{role}", *flags, env=environment
        )

    def status(self) -> tuple[str, list[str]] | None:
        """A master's state and those of its workers; `None` while it starts."""
        try:
            report = json.loads(harness.fetch("GET", f"http://127.0.0.1:{self.web_port}/json/"))
        except (OSError, ValueError):
            return None
        return report["status"], [worker["state"] for worker in report["workers"]]
