"""ClickHouse moves from ZooKeeper with its `identity`, which is the only entry in the ACLs of its znodes."""

import os
import signal
import subprocess
from functools import partial
from pathlib import Path
from unittest.mock import patch

import harness
from harness import security
from servers import PASSWORD, LoginCluster, start_zookeeper

USER = "clickhouse"
IDENTITY = f"{USER}:{PASSWORD}"


def move_replicated_table(cluster: LoginCluster) -> None:
    """Two replicas get each other's rows and drop repeated inserts, after an import, a rotation and a node's death."""
    cluster.serve()
    one, two = replicas = [ClickHouseReplica(cluster, name) for name in ("one", "two")]

    def await_sum(total: int) -> None:
        harness.wait_for("the rows", lambda: all(it.query("select sum(n) from t") == str(total) for it in replicas))

    with harness.Sandbox() as old:
        source = start_zookeeper(old)
        for replica in replicas:
            replica.start([source])
            engine = f"ReplicatedMergeTree('/tables/t', '{replica.name}', d, n, 8192)"
            replica.query(f"create table t (d Date, n UInt32) engine = {engine}")
        one.insert(1)
        await_sum(1)
        for replica in replicas:
            replica.process.stop()
        import_with_login(cluster, source)
    for replica in replicas:
        replica.start(cluster.addresses("plain"))
    two.insert(1, 2)
    await_sum(3)

    cluster.command("token", "rotate", USER)
    # Only a new connection logs in again.
    one.process.stop(signal.SIGTERM)
    one.start(cluster.addresses("plain"))
    cluster.nodes[1].stop()
    one.insert(2, 4)
    two.insert(8)
    await_sum(15)


def move_keeper_map(cluster: LoginCluster, python: Path) -> None:
    """Over TLS, a KeeperMap keeps its rows through an import and a rotation, and so does one with `USER:TOKEN`."""
    cluster.serve()

    def add(number: int, identity: str, source: str | None = None, **options: str) -> int:
        """The sum of the table afterwards."""
        nodes = format_nodes([source]) if source else format_nodes(cluster.addresses("zookeeper"), secure=1)
        tls = to_xml(client=to_xml(caConfig=security.authority(), verificationMode="strict"))
        zookeeper, config = nodes + to_xml(identity=identity, **options), cluster.folder / "chdb.xml"
        settings = to_xml(zookeeper=zookeeper, openSSL=tls, keeper_map_path_prefix="/maps")
        config.write_text(to_xml(clickhouse=settings))
        words = [python, Path(__file__).with_name("keeper_map.py"), config, str(number)]
        environment = cluster.client_environment()
        # The configuration alone must name the CA.
        del environment["SSL_CERT_FILE"]
        return int(subprocess.check_output(words, cwd=cluster.folder, env=environment, timeout=harness.TIMEOUT_S))

    with harness.Sandbox() as old:
        source = start_zookeeper(old)
        assert add(1, IDENTITY, source) == 1
        import_with_login(cluster, source)
    assert add(2, IDENTITY) == 3
    cluster.command("token", "rotate", USER)
    assert add(4, IDENTITY) == 7

    # The first identity owns /clickhouse, so a second installation needs its own root.
    token = cluster.create_token("fresh")
    with cluster.session(auth_data=[("token", token)]) as client:
        client.create("/fresh")
    assert add(1, f"fresh:{token}", root="/fresh") == 1
    token = cluster.command("token", "rotate", "fresh").strip()
    assert add(2, f"fresh:{token}", root="/fresh") == 3


def import_with_login(cluster: LoginCluster, source: str) -> None:
    with patch.dict(os.environ, ZOOKEEPER_PASSWORD=PASSWORD):
        done = cluster.try_command("zookeeper", "import", source, f"--source-user={USER}")
    assert done.returncode == 0 and f"ZOOKEEPER_USERNAME={USER}" in done.stdout + done.stderr, done
    cluster.create_login(USER)


class ClickHouseReplica:
    """Debian's server, which has no TLS for ZooKeeper."""

    process: harness.Process

    def __init__(self, sandbox: harness.Sandbox, name: str) -> None:
        self.sandbox, self.name, self.folder = sandbox, name, sandbox.folder / name
        self.ports = {f"{it}_port": harness.free_port() for it in ("http", "tcp", "interserver_http")}
        self.url = f"http://127.0.0.1:{self.ports['http_port']}/"
        self.folder.mkdir()

    def start(self, addresses: list[str]) -> None:
        user = to_xml(password="", networks=to_xml(ip="127.0.0.1"), profile="default", quota="default")
        settings = to_xml(listen_host="127.0.0.1", interserver_http_host="127.0.0.1", **self.ports)
        settings += to_xml(path=f"{self.folder}/", mark_cache_size=1 << 30, logger=to_xml(console=1, level="error"))
        settings += to_xml(users=to_xml(default=user), profiles="<default/>", quotas="<default/>")
        settings += to_xml(zookeeper=format_nodes(addresses) + to_xml(identity=IDENTITY))
        config = self.folder / "config.xml"
        config.write_text(to_xml(yandex=settings))
        self.process = self.sandbox.start(harness.installed("clickhouse-server"), f"--config-file={config}")
        harness.wait_for("ClickHouse is ready", lambda: harness.is_ok(f"{self.url}ping") or self.process.popen.poll())
        assert self.process.popen.poll() is None, "ClickHouse has exited"

    def query(self, text: str) -> str:
        return harness.fetch("POST", self.url, text.encode()).decode().strip()

    def insert(self, *numbers: int) -> None:
        """A table is read-only while its server has no session."""
        for number in numbers:
            harness.retry(partial(self.query, f"insert into t values ('2020-01-01', {number})"))


def format_nodes(addresses: list[str], **options: object) -> str:
    pairs = (address.split(":") for address in addresses)
    return "".join(to_xml(node=to_xml(host=host, port=port, **options)) for host, port in pairs)


def to_xml(**elements: object) -> str:
    return "".join(f"<{name}>{content}</{name}>" for name, content in elements.items())
