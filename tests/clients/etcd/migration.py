"""Moves from a real etcd to flotilla, and back: migration.py FLOTILLA"""

import base64
import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import harness
from servers import PATH, endpoints_of, etcdctl, start_etcd, start_flotilla


def move_to_etcd(cluster: harness.Cluster, *export_flags: str) -> str:
    """Returns the address of a real etcd that serves an export."""
    file = cluster.folder / "export.db"
    cluster.command("etcd", "export", str(file), *export_flags)
    address, peer = (f"127.0.0.1:{harness.free_port()}" for _ in range(2))
    member = [f"--data-dir={cluster.folder}/etcd-{peer.split(':')[1]}", f"--initial-cluster=default=http://{peer}"]
    member += [f"--initial-advertise-peer-urls=http://{peer}"]
    tool = shutil.which("etcdutl", path=PATH) or "etcdctl"
    # `status` checks the structure of the database, and `restore` its hash.
    for words in (["status", str(file)], ["restore", str(file), *member]):
        done = subprocess.run([tool, "snapshot", *words], env={"PATH": PATH}, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr
    urls = {"listen-client": address, "advertise-client": address, "listen-peer": peer}
    member += [f"--{name}-urls=http://{at}" for name, at in urls.items()]
    cluster.start("etcd", *member, "--logger=zap", "--log-level=error", env={"PATH": PATH})
    harness.wait_for("etcd is ready", lambda: harness.is_ok(f"http://{address}/health"))
    return address


def read_keys(endpoints: list[str]) -> tuple[list[dict[str, Any]], int]:
    """All keys, and the revision."""
    response = json.loads(etcdctl(endpoints, "get", "", "--from-key", "-w=json"))
    return response.get("kvs", []), response["header"]["revision"]


def check_import_while_leases_expire(cluster: harness.Cluster) -> None:
    """A key expires every second, and the import switches before the last has."""
    source = start_etcd(cluster)
    for lease in range(1, 121):
        put = {"key": base64.b64encode(b"events/%d" % lease).decode(), "lease": lease}
        for method, request in (("lease/grant", {"ID": lease, "TTL": 2 + lease}), ("kv/put", put)):
            harness.fetch("POST", f"http://{source}/v3/{method}", json.dumps(request).encode())
    done = cluster.try_command("etcd", "import", source, "--switch-when-idle=4s")
    assert done.returncode == 0, done.stderr
    assert "--retention forever" in done.stderr
    assert 0 < int(etcdctl(endpoints_of(cluster), "del", "events/", "--prefix")) < 120


def check_export(cluster: harness.Cluster) -> None:
    """etcd has the same keys and leases, continues above a deletion's revision, and can compact what it was given."""
    nodes = endpoints_of(cluster)
    lease = etcdctl(nodes, "lease", "grant", "600").split()[1]
    for batch in (3, 1, 2, 1, 0):
        puts = "".join(f"put key/{n}/{batch} {'x' * 50 * n}\n" for n in range(1, 101))
        etcdctl(nodes, "txn", stdin=f"\n{puts}\n\n")
    etcdctl(nodes, "put", "large", f"--lease={lease}", stdin="x" * 1_500_000)
    etcdctl(nodes, "del", "key/1/1")
    keys, revision = read_keys(nodes)
    etcd = [move_to_etcd(cluster)]
    assert read_keys(etcd) == (keys, revision + 1)
    assert "compacted" in etcdctl(etcd, "get", "large", f"--rev={revision}", status=1)
    assert "TTL(600s)" in etcdctl(etcd, "lease", "timetolive", lease)
    etcdctl(etcd, "del", "key/", "--prefix")
    etcdctl(etcd, "lease", "revoke", lease)
    etcdctl(etcd, "compaction", "--physical", str(revision + 3))
    assert read_keys(etcd) == ([], revision + 3)


def check_exported_users(cluster: harness.Cluster) -> None:
    """Authentication stays enabled, root sets the other passwords, and roles keep their ranges."""
    admin = [f"--user=any:{cluster.admin_token()}"] if cluster.admin_token() else []
    changes = ["user add root:old", "role add root", "user grant-role root root", "user add app:old", "role add app"]
    changes += ["role grant-permission app readwrite a c", "user grant-role app app", "auth enable"]
    for change in changes:
        etcdctl(endpoints_of(cluster), *admin, *change.split())
    assert "--root-password-file" in cluster.try_command("etcd", "export", str(cluster.folder / "refused")).stderr
    (cluster.folder / "password").write_text("new\n")
    etcd = [move_to_etcd(cluster, f"--root-password-file={cluster.folder}/password")]
    assert "user name is empty" in etcdctl(etcd, "get", "a", status=1)
    assert "authentication failed" in etcdctl(etcd, "--user=app:old", "get", "a", status=1)
    etcdctl(etcd, "--user=root:new", "user", "passwd", "app", "--interactive=false", stdin="new\n")
    etcdctl(etcd, "--user=app:new", "put", "b", "1")
    assert "permission denied" in etcdctl(etcd, "--user=app:new", "put", "c", "1", status=1)


def main() -> None:
    with harness.Cluster(Path(sys.argv[1]).resolve(), {"http": 9810, "peer": 9813, "etcd": 9816}, 3) as cluster:
        start_flotilla(cluster)
        for check in (check_import_while_leases_expire, check_export, check_exported_users):
            check(cluster)
            print(f"etcd: {check.__name__.removeprefix('check_')} passed", flush=True)


if __name__ == "__main__":
    main()
