"""A cluster that is set up as docs/use/zookeeper/programs.md says, and a real ZooKeeper to import from."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import harness
from harness import security
from kazoo.client import KazooClient

PORTS = {"http": 9840, "peer": 9843, "zookeeper": 9846}
FIRST_PLAIN_PORT = 9853
PASSWORD = "secret"


class LoginCluster(harness.Cluster):
    """Three nodes that require TLS and tokens, also in the plaintext run. Each has a second port, "plain"."""

    def __init__(self, binary: Path) -> None:
        super().__init__(binary, PORTS)

    def port_of(self, listener: str, node: int = 1) -> int:
        return FIRST_PLAIN_PORT + node - 1 if listener == "plain" else super().port_of(listener, node)

    def node_settings(self, node: int) -> dict[str, object]:
        listen = f"clients={self.address('zookeeper', node)},plain={self.address('plain', node)}/plaintext"
        return super().node_settings(node) | {"services.zookeeper.listen": listen, "access.plaintext": "zookeeper"}

    def serve(self, *settings: str) -> None:
        self.start_test_nodes(settings, always_secure=True)
        self.wait_until("the endpoint listens", lambda: all(ask(it, "ruok") for it in self.addresses("plain")))

    def connect_string(self, listener: str = "zookeeper") -> str:
        return ",".join(self.addresses(listener))

    def create_token(self, name: str, *flags: str) -> str:
        return self.command("token", "create", name, "--role=write", "--service=zookeeper", *flags).strip()

    def create_login(self, user: str) -> None:
        """The token has the user's name."""
        file = self.folder / f"{user}.env"
        file.touch(0o600)
        file.write_text(f"ZOOKEEPER_USERNAME={user}\nZOOKEEPER_PASSWORD={PASSWORD}\n")
        self.create_token(user, f"--zookeeper-login-from={file}")

    def issue_certificate(self, name: str) -> Path:
        """Returns the folder of the clients' certificates."""
        words = [self.binary, "cert", "client", self.folder, name, "--service=zookeeper"]
        subprocess.run(words, stdout=self.log, check=True)
        return self.folder / "clients/zookeeper"

    @contextmanager
    def session(self, **login: Any) -> Iterator[KazooClient]:
        with closing(KazooClient(self.connect_string(), use_ssl=True, ca=security.authority(), **login)) as client:
            client.start(harness.TIMEOUT_S)
            try:
                yield client
            finally:
                client.stop()


def start_zookeeper(sandbox: harness.Sandbox) -> str:
    """Returns its address."""
    port, config = harness.free_port(), sandbox.folder / "zoo.cfg"
    lines = ["clientPortAddress=127.0.0.1", f"clientPort={port}", "admin.enableServer=false", "forceSync=no"]
    config.write_text("\n".join([*lines, f"dataDir={sandbox.folder}/zookeeper"]))
    main_class = "org.apache.zookeeper.server.ZooKeeperServerMain"
    sandbox.start("java", "-XX:TieredStopAtLevel=1", "-cp", "/usr/share/java/zookeeper.jar", main_class, config)
    sandbox.wait_until("ZooKeeper serves", lambda: "Mode: " in ask(f"127.0.0.1:{port}", "srvr"))
    return f"127.0.0.1:{port}"


def ask(address: str, word: str) -> str:
    """The answer to a four-letter word without TLS and a token; empty if there is none."""
    host, port = address.split(":")
    try:
        with socket.create_connection((host, int(port)), 5) as connection:
            connection.sendall(word.encode())
            return connection.makefile().read()
    except OSError:
        return ""
