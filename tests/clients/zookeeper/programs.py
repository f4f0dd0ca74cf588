"""Runs ZooKeeper's clients against the endpoint, each part on a new cluster: programs.py FLOTILLA WORK_FOLDER [PART...]"""

import os
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import clickhouse
import harness
import libraries
import monitors
import spark
from harness import security
from kazoo.client import KazooClient
from kazoo.protocol.connection import AUTH_XID
from kazoo.protocol.serialization import Auth, Connect, Exists
from postgres import fail_over
from servers import PORTS, LoginCluster

BINARY, WORK = (Path(argument).resolve() for argument in sys.argv[1:3])
HERE = Path(__file__).resolve().parent
IS_FULL = os.environ.get("FLOTILLA_FULL_ROUNDS") == "1"
# Has the packages of requirements.txt, which only the full rounds install.
FULL_PYTHON = WORK / "zookeeper-python/bin/python"

JARS = "zookeeper curator-client curator-framework curator-recipes curator-x-discovery guava slf4j-nop"
JARS += " jackson-core jackson-databind jackson-annotations"
# TLS needs these, which the class path of Debian's ZooKeeper lacks.
JARS += " netty-codec netty-resolver netty-transport-native-unix-common"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp", ":".join(f"/usr/share/java/{jar}.jar" for jar in JARS.split())]


def java_tls():
    settings = ["client.secure=true", "clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty"]
    settings.append(f"ssl.trustStore.location={security.authority()}")
    return [f"-Dzookeeper.{setting}" for setting in settings] if security.authority() else []


def start(cluster, always_secure=False):
    """Returns the connect string."""
    cluster.start_test_nodes(always_secure=always_secure)
    cluster.log_in("zookeeper")
    cluster.wait_until("the endpoint listens", lambda: all(map(ask_mode, cluster.addresses("zookeeper"))))
    return ",".join(cluster.addresses("zookeeper"))


def ask_mode(address):
    """The answer to `srvr`; empty if there is none."""
    host, port = address.split(":")
    try:
        with security.connect(host, int(port), 5) as connection:
            connection.sendall(security.auth_line() + b"srvr")
            return connection.makefile().read()
    except OSError:
        return ""


def check_zkcli():
    script = {
        "create /shop": "Created /shop",
        "create -e /shop/a 127.0.0.1:7102": "Created /shop/a",
        "ls -w /shop": "[a]",
        "deleteall /shop": "type:NodeChildrenChanged path:/shop",
        "create /a one": "Created /a",
        "create -s -e /a/s": "Created /a/s0000000000",
        "create -c /c": "Created /c",
        "addWatch /a": "",
        "set /a two": "type:NodeDataChanged path:/a",
        "get -s /a": "dataVersion = 1",
        "ls -R /": "/zookeeper/quota",
        "getAllChildrenNumber /": "\n6\n",
        "getEphemerals /a": "[/a/s0000000000]",
        "removewatches /a": "WatchRemoved",
        "addauth digest ada:one": "",
        "whoami": "digest: ada",
        "setAcl /a auth::cdrwa": "",
        "getAcl /a": "'digest,'ada:",
        "sync /a": "Sync is OK",
        "delete /a": "Node not empty: /a",
        "deleteall /a": "",
        "stat /a": "Node does not exist: /a",
    }
    with harness.Cluster(BINARY, PORTS, size=1) as cluster:
        words = ["/usr/share/zookeeper/bin/zkCli.sh", "-server", start(cluster), "-waitforconnection"]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": harness.TIMEOUT_S}
        options["env"] = os.environ | {"CLIENT_JVMFLAGS": " ".join([*JAVA[1:], *java_tls()])}
        login = [f"addauth token {security.token()}"] if security.token() else []
        printed = subprocess.run(words, input="\n".join([*login, *script, "quit\n"]), check=False, **options).stdout
        assert all(expected in printed for expected in script.values()), printed


def check_curator():
    with harness.Cluster(BINARY, PORTS) as cluster:
        addresses = start(cluster)
        subprocess.run([*JAVA, *java_tls(), HERE / "Recipes.java", addresses], check=True, timeout=300)


def check_lock_under_faults():
    """Curator's lock keeps changing hands, and never has two holders with valid sessions."""
    with harness.RelayedCluster(BINARY, PORTS) as cluster:
        addresses, turns = start(cluster), cluster.folder / "turns"
        with turns.open("w") as output:
            holders = cluster.start(*JAVA, *java_tls(), HERE / "LockHolders.java", addresses, stdout=output)

        def await_turns():
            goal = len(turns.read_text().split()) + 10
            harness.wait_for("turns", lambda: len(turns.read_text().split()) >= goal or holders.popen.poll())
            assert holders.popen.poll() is None

        def pause(process):
            process.send_signal(signal.SIGSTOP)
            # Longer than a session.
            time.sleep(6)
            process.send_signal(signal.SIGCONT)

        def cut_off(node):
            cluster.cut_off(node)
            time.sleep(6)
            await_turns()
            cluster.heal()

        def slow_down(_node):
            cluster.slow_down(0.05)
            await_turns()
            cluster.slow_down(0)

        def find_leader():
            return next((it for it in cluster.ids if "leader" in ask_mode(cluster.address("zookeeper", it))), None)

        faults = [lambda node: cluster.nodes[node].restart(), lambda node: pause(cluster.nodes[node]), cut_off]
        for fault in [*faults, slow_down, lambda _node: pause(holders)] * (4 if IS_FULL else 1):
            await_turns()
            fault(harness.wait_for("a leader", find_leader))
            harness.wait_for("the nodes are ready", cluster.is_ready)
        await_turns()
        sessions = turns.read_text().split()
        assert len(set(sessions)) > 4, "no session has expired"
        print(f"zookeeper: {len(sessions)} turns by {len(set(sessions))} sessions")


def check_tls_and_tokens():
    with harness.Cluster(BINARY, PORTS, size=1) as cluster:
        client = KazooClient(start(cluster, always_secure=True), **security.kazoo())
        client.start(harness.TIMEOUT_S)
        client.create("/a", b"x" * 500_000)
        assert len(client.get("/a")[0]) == 500_000
        client.stop()
        assert_one_frame_per_record(cluster.address("zookeeper"))


def assert_one_frame_per_record(address: str) -> None:
    """kazoo notices a TLS record's second frame only after its next ping. Each `recv` returns one record."""
    host, port = address.split(":")
    handshake = Connect(0, 0, 30_000, 0, bytes(16), False).serialize()
    login = struct.pack(">ii", AUTH_XID, Auth.type) + Auth(0, "token", security.token()).serialize()
    reads = [struct.pack(">ii", xid, Exists.type) + Exists("/", None).serialize() for xid in range(1, 9)]
    with security.connect(host, int(port), harness.TIMEOUT_S) as connection:
        for frames in [handshake], [login], reads:
            connection.sendall(b"".join(struct.pack(">i", len(frame)) + frame for frame in frames))
            for _ in frames:
                record = connection.recv(1 << 14)
                assert len(record) == 4 + int.from_bytes(record[:4], "big"), record


def check_tree_cache() -> None:
    """Curator's TreeCache loads 100,000 znodes on one connection, and the nodes stay within 512 MiB."""
    limit_bytes = 512 << 20
    with LoginCluster(BINARY) as cluster:
        cluster.serve(f"memory_bytes_max={limit_bytes}")
        cluster.log_in("zookeeper")
        words = [*JAVA, *java_tls(), HERE / "LargeTreeCache.java", cluster.connect_string(), "100000"]
        subprocess.run(words, check=True, timeout=900)
        peak_bytes = max(cluster.memory_bytes("VmHWM"))
        print(f"zookeeper: the largest node peaked at {peak_bytes >> 20} MiB")
        assert peak_bytes <= limit_bytes


def check_patroni():
    with harness.Cluster(BINARY, PORTS) as cluster:
        store = {"hosts": start(cluster).split(",")}
        if security.authority():
            store |= {"use_ssl": True, "cacert": security.authority(), "auth_data": {"token": security.token()}}
        fail_over(cluster, {"zookeeper": store})


def check_kazoo():
    """The tests that are left out need the servers' own TLS ports, read-only mode or reconfiguration, or no server."""
    modules = "barrier cache client connection counter election interrupt lease lock partitioner party queue watchers"
    words = ["--quiet", "--timeout=120", "--tb=short", "-Wignore", "-pno:cacheprovider", "-pkazoo_cluster"]
    words += ["-oaddopts=", "-olog_cli=false", "-k"]
    words.append("not (TestClientConstructor or TestSSLClient or TestReconfig or TestReadOnlyMode or update_host_list)")
    words += [f"kazoo/tests/test_{module}.py" for module in (modules.split() if IS_FULL else ["client", "watchers"])]
    environment = {"CI": "true", "ZOOKEEPER_VERSION": "3.8.0", "FLOTILLA": str(BINARY), "PYTHONPATH": str(HERE)}
    environment["FLOTILLA_TEST_PLAINTEXT"] = str(int(security.IS_PLAINTEXT_RUN))
    # Two tests count the objects of all classes called TreeNode, and the plugin of hypothesis has one.
    environment |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "pytest_timeout"}
    subprocess.run([sys.executable, "-B", "-m", "pytest", *words], cwd=WORK / "kazoo", env=environment, check=True)


def on_login_cluster(check: Callable[..., None], *arguments: Path) -> Callable[[], None]:
    def run() -> None:
        with LoginCluster(BINARY) as cluster:
            check(cluster, *arguments)

    return run


PARTS = {name.removeprefix("check_"): part for name, part in globals().items() if name.startswith("check_")}
PARTS |= {
    "clickhouse": on_login_cluster(clickhouse.move_replicated_table),
    "keeper_map": on_login_cluster(clickhouse.move_keeper_map, FULL_PYTHON),
    "spark_sasl": on_login_cluster(spark.fail_over_with_sasl, FULL_PYTHON),
    "spark_certificate": on_login_cluster(spark.fail_over_with_certificate, FULL_PYTHON),
    "aiozk": on_login_cluster(libraries.check_aiozk),
    "aiozk_failover": on_login_cluster(libraries.check_aiozk_failover),
    "node_client": on_login_cluster(libraries.check_node_client),
    "kazoo_sasl": on_login_cluster(libraries.check_kazoo_sasl),
    "solr_status": on_login_cluster(monitors.check_solr_status),
    "zk_shell": on_login_cluster(monitors.check_zk_shell, FULL_PYTHON),
}
FULL_PARTS = {"tree_cache", "keeper_map", "spark_sasl", "spark_certificate", "aiozk_failover", "zk_shell"}

if __name__ == "__main__":
    for name in sys.argv[3:] or [part for part in PARTS if IS_FULL or part not in FULL_PARTS]:
        began = time.monotonic()
        PARTS[name]()
        print(f"zookeeper: {name} passed in {time.monotonic() - began:.0f} s", flush=True)
