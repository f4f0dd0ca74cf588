"""grpcio and psql through the balancer of a node that requires TLS: balancer_tls.py BINARY"""

import json
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import harness

POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"))


def issue_certificate(cluster: harness.Cluster, host: str) -> Path:
    """A folder with server.pem and server-key.pem, from an authority that has signed nothing else."""
    folder = cluster.folder / host
    subprocess.run([cluster.binary, "cert", folder, f"server={host}"], capture_output=True, check=True)
    return folder


def start_grpc(cluster: harness.Cluster) -> int:
    server = grpc.server(ThreadPoolExecutor(2))
    echo = grpc.stream_stream_rpc_method_handler(lambda requests, _context: requests)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Shop", {"Echo": echo})])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    cluster.cleanup.callback(server.stop, None)
    return int(port)


def start_postgres(cluster: harness.Cluster, folder: Path) -> int:
    options: dict[str, Any] = {"cwd": folder}
    if os.geteuid() == 0:
        # PostgreSQL refuses root.
        options["user"] = "nobody"
        cluster.folder.chmod(0o755)
        for path in (folder, *folder.iterdir()):
            shutil.chown(path, "nobody")
    initdb = [POSTGRES / "initdb", "--no-sync", "--auth=trust", "--username=postgres", "data"]
    subprocess.run(initdb, stdout=cluster.log, check=True, **options)
    port = harness.free_port()
    flags = ["-Ddata", f"--port={port}", "--listen_addresses=127.0.0.1", "--unix_socket_directories="]
    flags += ["--ssl=on", "--ssl_cert_file=../server.pem", "--ssl_key_file=../server-key.pem"]
    cluster.start(POSTGRES / "postgres", *flags, stop_signal=signal.SIGQUIT, **options)
    cluster.wait_until("PostgreSQL listens", lambda: harness.is_listening(port))
    return port


def check_grpc(port: int, folder: Path) -> None:
    """The balancer shows the stored certificate, and forwards streams and status codes."""
    credentials = grpc.ssl_channel_credentials((folder / "authority.pem").read_bytes())
    options = [("grpc.ssl_target_name_override", folder.name), ("grpc.enable_http_proxy", 0)]
    messages = [b"small", os.urandom(1 << 20)]
    with grpc.secure_channel(f"127.0.0.1:{port}", credentials, options) as channel:
        echo = channel.stream_stream("/Shop/Echo")
        assert harness.retry(lambda: list(echo(iter(messages), harness.TIMEOUT_S)), grpc.RpcError) == messages
        missing = channel.unary_unary("/Shop/Missing").future(b"", harness.TIMEOUT_S)
        assert missing.code() == grpc.StatusCode.UNIMPLEMENTED, missing


def check_psql(port: int, folder: Path) -> None:
    """psql negotiates TLS with PostgreSQL itself, and verifies its certificate."""
    server = f"host={folder.name} hostaddr=127.0.0.1 port={port} user=postgres"
    trust = f"sslmode=verify-full sslrootcert={folder}/authority.pem"
    query = "select ssl from pg_stat_ssl where pid = pg_backend_pid()"
    command = [POSTGRES / "psql", "-XAtc", query, f"{server} {trust}"]
    assert harness.retry(lambda: subprocess.check_output(command), subprocess.CalledProcessError) == b"t\n"


def main(binary: str) -> None:
    http, peer, https, tcp = (harness.free_port() for _ in range(4))
    with harness.Cluster(binary, {"http": http, "peer": peer}, size=1) as cluster:
        listen = f"services.balancer.listen=https=127.0.0.1:{https},tcp1=127.0.0.1:{tcp}/passthrough"
        settings = ["services.balancer.enabled=true", listen, "access.public=balancer"]
        cluster.start_test_nodes(settings, always_secure=True)
        shop, database = (issue_certificate(cluster, host) for host in ("shop.test", "db.test"))
        cluster.command("cert", "add", f"{shop}/server.pem", f"{shop}/server-key.pem")
        pools = {
            "db": {"backends": {f"127.0.0.1:{start_postgres(cluster, database)}": 1}},
            "grpc": {"backends": {f"127.0.0.1:{start_grpc(cluster)}": 1}, "http2": True},
        }
        config = json.dumps({"routes": [{"pool": "grpc"}], "pools": pools, "ports": {"tcp1": "db"}})
        admin = harness.security.bearer(cluster.admin_token())
        harness.fetch("PUT", cluster.url("/v1/balancer"), config.encode(), admin)
        check_grpc(https, shop)
        check_psql(tcp, database)
    print("balancer: grpcio and psql passed")


if __name__ == "__main__":
    main(sys.argv[1])
