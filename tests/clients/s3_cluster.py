"""Nodes on loopback that serve S3 and require tokens, for ceph/s3-tests."""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

PEER_PORTS_ABOVE, S3_PORTS_ABOVE = 10, 20
# Only ends a hung start: a busy machine is several times slower than an idle one.
START_TIMEOUT_S = 120


@dataclass(frozen=True)
class S3Key:
    """The credentials with which a client signs."""

    access_key: str
    secret_key: str


@dataclass(frozen=True)
class Cluster:
    """A running cluster. Its nodes serve HTTP from `port` up."""

    binary: Path
    folder: Path
    port: int
    nodes: int

    @property
    def s3_port(self) -> int:
        return self.port + S3_PORTS_ABOVE

    def command(self, *words: str) -> list[str]:
        return [str(self.binary), *words, "--nodes", f"127.0.0.1:{self.port}", "--token-file", str(self.folder / "admin")]

    def create_key(self, name: str, *options: str) -> S3Key:
        """Creates a token with these options of `flotilla token create`."""
        output = subprocess.check_output(self.command("token", "create", name, "--s3", *options), text=True)
        values = dict(line.split("=", 1) for line in output.splitlines())
        return S3Key(values["AWS_ACCESS_KEY_ID"], values["AWS_SECRET_ACCESS_KEY"])

    def client_environment(self) -> dict[str, str]:
        """An environment in which no AWS client finds other settings, credentials or hosts."""
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.s3_port}",
            "AWS_DEFAULT_REGION": "us-east-1",
            "PYTHONDONTWRITEBYTECODE": "1",
        }

    def start_node(self, index: int) -> subprocess.Popen[bytes]:
        peers = self.port + PEER_PORTS_ABOVE
        members = ",".join(f"{n + 1}=127.0.0.1:{peers + n}/127.0.0.1:{self.port + n}" for n in range(self.nodes))
        command = [str(self.binary), "server", "--node", str(index + 1), "--data", str(self.folder / f"n{index + 1}")]
        command += ["--peer-listen", f"127.0.0.1:{peers + index}", "--http-listen", f"127.0.0.1:{self.port + index}"]
        command += ["--members", members, "--log", "error"]
        for setting in (
            "worker_threads=2",
            "access.tokens=required",
            f"access.first_token_file={self.folder / 'admin'}",
            "services.s3.enabled=true",
            f"services.s3.listen=127.0.0.1:{self.s3_port + index}",
        ):
            command += ["--set", setting]
        return subprocess.Popen(command, stdout=subprocess.DEVNULL)

    def is_ready(self) -> bool:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", self.s3_port)) != 0:
                return False
        return subprocess.run(self.command("token", "list"), capture_output=True, check=False).returncode == 0


@contextmanager
def running_cluster(binary: Path, port: int, nodes: int) -> Iterator[Cluster]:
    """Starts a cluster in a temporary folder, and removes both afterwards."""
    with ExitStack() as cleanup:
        cluster = Cluster(binary.resolve(), Path(cleanup.enter_context(tempfile.TemporaryDirectory())), port, nodes)
        subprocess.run([binary, "token", "first", "--to", cluster.folder / "admin"], capture_output=True, check=True)
        processes = []
        for index in range(nodes):
            processes.append(cleanup.enter_context(cluster.start_node(index)))
            cleanup.callback(processes[-1].kill)
        deadline = time.monotonic() + START_TIMEOUT_S
        while not cluster.is_ready():
            if time.monotonic() > deadline or any(process.poll() is not None for process in processes):
                raise RuntimeError("the cluster did not start")
            time.sleep(0.2)
        yield cluster
