"""The servers of the etcd suites: flotilla's nodes, and a real etcd."""

import os
import subprocess
from pathlib import Path
from unittest.mock import patch

import harness
from harness import security

# ETCD names a folder with another release's `etcd` and `etcdctl`.
PATH = os.pathsep.join(filter(None, [os.environ.get("ETCD"), os.environ["PATH"]]))


def start_etcd(sandbox, *flags, port=None, certificates=None):
    """Returns its address. `certificates` is a folder from `security.certificates`, and turns TLS on."""
    address, peer = f"127.0.0.1:{port or harness.free_port()}", f"http://127.0.0.1:{harness.free_port()}"
    url = f"{'https' if certificates else 'http'}://{address}"
    urls = {"listen-client": url, "advertise-client": url, "listen-peer": peer, "initial-advertise-peer": peer}
    flags = [*flags, *(f"--{name}-urls={at}" for name, at in urls.items())]
    flags += [f"--data-dir=etcd-{peer.split(':')[2]}", f"--initial-cluster=default={peer}"]
    if certificates:
        trust(sandbox, certificates)
        flags += [f"--cert-file={certificates}/node.pem", f"--key-file={certificates}/node-key.pem"]
    sandbox.start("etcd", *flags, "--logger=zap", "--log-level=error", env={"PATH": PATH})
    sandbox.wait_until("etcd is ready", lambda: harness.is_ok(f"{url}/health"))
    return address


def trust(sandbox: harness.Sandbox, certificates: Path) -> None:
    sandbox.cleanup.enter_context(patch.dict(os.environ, FLOTILLA_CA_FILE=f"{certificates}/authority.pem"))


def start_flotilla(cluster, settings=(), always_secure=False):
    cluster.start_test_nodes(settings, always_secure=always_secure)
    cluster.log_in("etcd")
    await_endpoint(cluster)


def start_flotilla_without_tokens(cluster: harness.Cluster, certificates: Path | None = None) -> None:
    """As at a new etcd, a client without a login may manage users."""
    settings = ["worker_threads=2", "log=error"]
    if certificates:
        trust(cluster, certificates)
        settings += ["tls.mode=required", f"tls.authority={certificates}/authority.pem"]
        settings += [f"tls.certificate={certificates}/node.pem", f"tls.key={certificates}/node-key.pem"]
    cluster.start_nodes(settings, stderr=None)
    await_endpoint(cluster)


def await_endpoint(cluster: harness.Cluster) -> None:
    cluster.wait_until(
        "the endpoint serves", lambda: all(harness.is_ok(f"{url}/health") for url in endpoints_of(cluster))
    )


def endpoints_of(cluster):
    return [cluster.origin("etcd", node) for node in cluster.ids]


def etcdctl_command(endpoints, *words):
    """A later `--user` replaces the login."""
    login = (
        [f"--cacert={security.authority()}", f"--user=any:{security.token()}"]
        if endpoints[0].startswith("https:")
        else []
    )
    return ["env", f"PATH={PATH}", "ETCDCTL_API=3", "etcdctl", f"--endpoints={','.join(endpoints)}", *login, *words]


def etcdctl(endpoints, *words, status=0, stdin=None):
    """Returns all that it prints."""
    done = subprocess.run(
        etcdctl_command(endpoints, *words), input=stdin, text=True, capture_output=True, timeout=300, check=False
    )
    assert (done.returncode == 0) == (status == 0), f"etcdctl {words}: {done.stdout}{done.stderr}"
    return done.stdout + done.stderr
