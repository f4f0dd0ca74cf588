"""The secure cluster that several suites of `run` share, until SIGTERM: shared_cluster.py FLOTILLA FILE

It has the ports of `flotilla dev --port 8469`, which replaces it in the plaintext run. FILE gets the clients' variables.
"""

import shlex
import signal
import sys
from pathlib import Path

from harness import Cluster, is_listening, security, tls_tunnel

PORTS = {"http": 8470, "peer": 8570, "consul": 8501, "redis": 8540, "chat": 8560}
# The protocols of these services, or their stock clients, carry no token.
PUBLIC_PORTS = {"balancer": 8510, "web": 8520, "syslog": 8610, "graphite": 8620, "statsd": 8630}
# py-consul's tests register health checks of http://127.0.0.1:8500, without TLS or a token.
CHECKED_PORT = 8500


def main(binary: str, file: str) -> None:
    with Cluster(binary, PORTS | PUBLIC_PORTS) as cluster:
        cluster.start_test_nodes([f"access.public={','.join(PUBLIC_PORTS)}"])
        (cluster.folder / "empty").mkdir()
        cluster.start(sys.executable, "-m", "http.server", "--bind=127.0.0.1", "--directory=empty", str(CHECKED_PORT))
        ports = [CHECKED_PORT, *(cluster.port_of(listener, node) for listener in cluster.ports for node in cluster.ids)]
        cluster.wait_until("all ports are open", lambda: all(map(is_listening, ports)))
        variables = security.variables() | {
            "ADMIN_TOKEN": cluster.admin_token(),
            "WEB_TUNNELS": " ".join(str(tls_tunnel(cluster.port_of("web", node))) for node in (1, 2)),
            "BALANCER_TUNNEL": str(tls_tunnel(cluster.port_of("balancer"))),
        }
        Path(file).write_text("".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items()))
        cluster.log_in("work", "mapreduce", keys="*")
        worker = cluster.start(binary, "worker", "--nodes", cluster.address("http"), stop_signal=signal.SIGTERM)
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            print("ready: with TLS and tokens", flush=True)
            signal.pause()
        except KeyboardInterrupt:
            for process in (worker, *cluster.nodes.values()):
                process.stop(signal.SIGTERM)
        assert [node.popen.returncode for node in cluster.nodes.values()] == [0, 0, 0], "a node has failed"


if __name__ == "__main__":
    main(*sys.argv[1:])
