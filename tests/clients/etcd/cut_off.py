"""etcd's clients leave a node that is cut off, although its port stays open for probes: cut_off.py FLOTILLA

Each knows all three nodes, with that one first. One of each kind connects before the partition, and one during it.
"""

import logging
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import grpc
import harness
from harness import security
from patroni.dcs import get_dcs
from servers import endpoints_of, etcdctl, etcdctl_command, start_flotilla

# Makes one write, and returns whether that has succeeded.
Writer = Callable[[], bool]

# A client that still uses the node in turn with the others cannot make so many in a row.
WRITES_IN_A_ROW = 6


def addresses_of(cluster: harness.Cluster) -> str:
    return ",".join(cluster.address("etcd", node) for node in cluster.ids)


def go_client(cluster: harness.Cluster) -> Writer:
    """A new process writes, and a lasting one must see that."""
    nodes, key = endpoints_of(cluster), os.urandom(4).hex()
    command = etcdctl_command(nodes, "watch", key, "--rev=1")
    # `timeout` cannot pass SIGKILL on to etcdctl.
    watcher = cluster.start("timeout", "300", *command, stop_signal=signal.SIGTERM, stdout=subprocess.PIPE, text=True)
    events = watcher.popen.stdout

    def write() -> bool:
        put = subprocess.run(
            etcdctl_command(nodes, "put", key, value := os.urandom(4).hex()), capture_output=True, check=False
        )
        return put.returncode == 0 and f"{value}\n" in events

    return write


def grpcio(cluster: harness.Cluster) -> Writer:
    target = f"ipv4:///{addresses_of(cluster)}"
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    if authority := security.authority():
        credentials = grpc.ssl_channel_credentials(Path(authority).read_bytes())
        channel = grpc.secure_channel(
            target, credentials, [*options, ("grpc.ssl_target_name_override", "flotilla.test")]
        )
    else:
        channel = grpc.insecure_channel(target, options)
    put = cluster.cleanup.enter_context(channel).unary_unary("/etcdserverpb.KV/Put")
    metadata = [("token", security.token())] if security.token() else []
    return lambda: put.future(b"\x0a\x01k", harness.TIMEOUT_S, metadata).code() == grpc.StatusCode.OK


def grpc_js(cluster: harness.Cluster) -> Writer:
    command = ["node", Path(__file__).resolve().with_suffix(".cjs"), f"ipv4:{addresses_of(cluster)}"]
    process = cluster.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True).popen

    def write() -> bool:
        print(file=process.stdin, flush=True)
        return process.stdout.readline() == "0\n"

    return write


def patroni_at_the_gateway(cluster: harness.Cluster) -> Writer:
    store = {"hosts": addresses_of(cluster), "protocol": security.scheme()}
    if security.token():
        store |= {"cacert": security.authority(), "username": "any", "password": security.token()}
    dcs = get_dcs({"etcd3": store, "scope": "db", "name": "a", "ttl": 30, "retry_timeout": 10, "patronictl": True})
    # It would begin at a random node.
    dcs._client.set_base_uri(endpoints_of(cluster)[0])
    return lambda: bool(dcs.set_history_value("[]"))


def wait_for_writes(name: str, write: Writer) -> None:
    harness.wait_for(f"{name} to write", lambda: all(write() for _ in range(WRITES_IN_A_ROW)))


def main() -> None:
    logging.getLogger("patroni").setLevel(logging.CRITICAL)
    with harness.RelayedCluster(Path(sys.argv[1]).resolve(), {"http": 9810, "peer": 9813, "etcd": 9816}) as cluster:
        start_flotilla(cluster)
        victim = endpoints_of(cluster)[0]
        harness.wait_for("all are members", lambda: etcdctl([victim], "member", "list").count("started") == 3)
        writers = {connect: connect(cluster) for connect in (go_client, grpcio, grpc_js, patroni_at_the_gateway)}
        for connect, write in writers.items():
            wait_for_writes(connect.__name__, write)

        cluster.cut_off(1)
        harness.wait_for("n1 to notice", lambda: "\nflotilla_cut_off 1" in cluster.inspect("/metrics").decode())
        for connect, write in writers.items():
            wait_for_writes(connect.__name__, write)
            wait_for_writes(f"a new {connect.__name__}", connect(cluster))
            print(f"etcd: {connect.__name__} left the node that is cut off", flush=True)
        assert harness.is_ok(f"{victim}/livez") and not harness.is_ok(f"{victim}/readyz")


if __name__ == "__main__":
    main()
