"""The servers of the etcd suites: flotilla's nodes, and a real etcd."""

import os
import subprocess

import harness
from harness import security

# ETCD names a folder with another release's `etcd` and `etcdctl`.
PATH = os.pathsep.join(filter(None, [os.environ.get("ETCD"), os.environ["PATH"]]))


def start_etcd(sandbox, *flags):
    """Returns its address."""
    address, peer = (f"127.0.0.1:{harness.free_port()}" for _ in range(2))
    urls = {"listen-client": address, "advertise-client": address, "listen-peer": peer, "initial-advertise-peer": peer}
    flags = [*flags, *(f"--{name}-urls=http://{at}" for name, at in urls.items())]
    flags += [f"--data-dir=etcd-{peer.split(':')[1]}", f"--initial-cluster=default=http://{peer}"]
    sandbox.start("etcd", *flags, "--logger=zap", "--log-level=error", env={"PATH": PATH})
    sandbox.wait_until("etcd is ready", lambda: harness.is_ok(f"http://{address}/health"))
    return address


def start_flotilla(cluster, settings=(), always_secure=False):
    cluster.start_test_nodes(settings, always_secure=always_secure)
    cluster.log_in("etcd")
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
