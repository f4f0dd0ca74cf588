"""Runs etcd's clients against the etcd endpoint, each part on a new cluster: programs.py FLOTILLA WORK_FOLDER [PART...]"""

import base64
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import grpc
import harness
from etcd3 import etcdrpc
from harness import security
from postgres import fail_over
from servers import (
    PATH,
    endpoints_of,
    etcdctl,
    etcdctl_command,
    start_etcd,
    start_flotilla,
    start_flotilla_without_tokens,
)

BINARY, WORK = (Path(argument).resolve() for argument in sys.argv[1:3])
CONDA = WORK / "kubernetes/bin"
IS_FULL = os.environ.get("FLOTILLA_FULL_ROUNDS") == "1"


def new_cluster(size=3):
    return harness.Cluster(BINARY, {"http": 9810, "peer": 9813, "etcd": 9816}, size)


def issue_certificate(cluster, folder):
    """Returns etcdctl's flags for it."""
    subprocess.run([BINARY, "cert", cluster.folder / folder, "node=127.0.0.1"], check=True, capture_output=True)
    return certificate_flags(cluster.folder / folder)


def certificate_flags(folder):
    return [f"--cert={folder}/node.pem", f"--key={folder}/node-key.pem"]


def check_etcdctl():
    with new_cluster() as cluster:
        # For `--cluster`, etcdctl asks for the members without its user.
        certificate = [] if security.IS_PLAINTEXT_RUN else issue_certificate(cluster, "clients")
        start_flotilla(cluster, ["services.etcd.client_authority=clients/authority.pem"] if certificate else [])
        nodes = endpoints_of(cluster)
        assert etcdctl(nodes, "put", "a", "1") == "OK\n"
        assert etcdctl(nodes, "txn", stdin='value("a") = "1"\n\nput a 2\n\nget a\n\n') == "SUCCESS\n\nOK\n"
        assert [etcdctl(nodes, "get", "a", *flag) for flag in ([], ["--rev=2"])] == ["a\n2\n", "a\n1\n"]
        assert follow(cluster, 6, "watch", "a", "--rev=2") == "PUT a 1 PUT a 2"
        assert etcdctl(nodes, "compaction", "3") == "compacted revision 3\n"
        assert "required revision has been compacted" in etcdctl(nodes, "get", "a", "--rev=2", status=1)
        lease = etcdctl(nodes, "lease", "grant", "600").split()[1]
        etcdctl(nodes, "put", "b", "1", f"--lease={lease}")
        assert "keepalived with TTL(600)" in etcdctl(nodes, "lease", "keep-alive", "--once", lease)
        assert "attached keys([b])" in etcdctl(nodes, "lease", "timetolive", "--keys", lease)
        assert lease in etcdctl(nodes, "lease", "list")
        etcdctl(nodes, "lease", "revoke", lease)
        assert etcdctl(nodes, "del", "", "--from-key") == "1\n"
        assert etcdctl(nodes, "lock", "name", "echo", "held") == "held\n"
        assert re.fullmatch(r"office/\w+ me", follow(cluster, 2, "elect", "office", "me"))
        harness.wait_for("all are members", lambda: etcdctl(nodes, "member", "list").count("started") == 3)
        assert etcdctl(nodes[:1], "endpoint", "health", "--cluster", *certificate).count("is healthy") == 3
        statuses = [it["Status"] for it in json.loads(etcdctl(nodes, "endpoint", "status", "-w=json"))]
        assert sum(it["leader"] == it["header"]["member_id"] for it in statuses) == 1, statuses
        hashes = json.loads(etcdctl(nodes, "endpoint", "hashkv", "--rev=4", "-w=json"))
        assert len({it["HashKV"]["hash"] for it in hashes}) == 1, hashes
        assert etcdctl(nodes, "alarm", "list") == ""
        assert etcdctl(nodes, "defrag").count("Finished") == 3
        assert "flotilla backup" in etcdctl(nodes[:1], "snapshot", "save", str(cluster.folder / "db"), status=1)
        if IS_FULL:
            print(*etcdctl(nodes, "check", "perf").splitlines()[-4:], sep="\n")


def follow(cluster, lines, *words):
    """The first lines of a command that does not end."""
    process = cluster.start(*etcdctl_command(endpoints_of(cluster), *words), stdout=subprocess.PIPE, text=True)
    printed = " ".join(process.popen.stdout.readline().strip() for _ in range(lines))
    process.stop()
    return printed


def check_credentials():
    """A token or a certificate admits a client over TLS, and nothing else does."""
    with new_cluster(size=1) as cluster:
        client, stranger = (issue_certificate(cluster, folder) for folder in ("clients", "strangers"))
        start_flotilla(cluster, ["services.etcd.client_authority=clients/authority.pem"], always_secure=True)

        def run(flags, *words, status=0):
            return etcdctl(endpoints_of(cluster), "--user=", *flags, *words, status=status)

        def login(name, *flags):
            return [f"--user=any:{cluster.command('token', 'create', name, *flags).strip()}"]

        run(client, "put", "a", "1")
        reader, writer = (login(role, f"--role={role}", "--service=etcd") for role in ("read", "write"))
        run(writer, "put", "a", "2")
        assert "permission denied" in run(reader, "put", "a", "3", status=1)
        assert "permission denied" in run(login("other", "--role=write", "--service=redis"), "get", "a", status=1)
        assert "user name is empty" in run([], "put", "a", "3", status=1)
        assert "authentication failed" in run(["--user=any:wrong"], "put", "a", "3", status=1)
        for certificate in (stranger, certificate_flags(security.certificates(cluster.binary))):
            run(certificate, "put", "a", "3", "--command-timeout=1s", status=1)
        assert run(reader, "get", "a") == "a\n2\n"


def create_users(endpoints: list[str], *login: str) -> None:
    """The commands of docs/use/etcd/users.md."""
    commands = ["user add root:secret", "role add shop", "role grant-permission shop --prefix readwrite /shop/"]
    for command in [*commands, "user add shop:first", "user grant-role shop shop", "auth enable"]:
        etcdctl(endpoints, *login, *command.split())


def expect_only_shop(endpoints: list[str], *login: str) -> None:
    etcdctl(endpoints, *login, "put", "/shop/a", "1")
    assert etcdctl(endpoints, *login, "get", "--prefix", "/shop/") == "/shop/a\n1\n"
    for command in ("put /bank/a 1", "get --prefix /", "user list"):
        assert "permission denied" in etcdctl(endpoints, *login, *command.split(), status=1)


def check_users() -> None:
    """A user has the same range with a password and with a certificate, at every node. A token keeps its rights."""
    with new_cluster() as cluster:
        issue, clients = [BINARY, "cert", "client", cluster.folder, "--service=etcd"], cluster.folder / "clients/etcd"
        subprocess.run([*issue, "shop", "unknown"], check=True, capture_output=True)
        shop, unknown = (
            ["--user=", f"--cert={clients}/{name}.pem", f"--key={clients}/{name}-key.pem"]
            for name in ("shop", "unknown")
        )
        settings = [f"services.etcd.client_authority={clients}/authority.pem", "services.etcd.public_member_list=true"]
        start_flotilla(cluster, settings, always_secure=True)
        nodes, root = endpoints_of(cluster), "--user=root:secret"
        etcdctl(nodes, *unknown, "put", "/bank/a", "1")
        for login in ([], shop):
            assert "permission denied" in etcdctl(nodes, *login, "role", "add", "own", status=1)
        create_users(nodes[:1], f"--user=admin:{cluster.admin_token()}")
        expect_only_shop(nodes[1:2], "--user=shop:first")
        expect_only_shop(nodes[2:], *shop)
        assert etcdctl(nodes, *shop, "lock", "/shop/lock", "echo", "held") == "held\n"
        assert "permission denied" in etcdctl(nodes, *unknown, "get", "/shop/a", status=1)
        assert etcdctl(nodes, "get", "/bank/a") == "/bank/a\n1\n"
        harness.wait_for("all are members", lambda: etcdctl(nodes, "member", "list").count("started") == 3)
        assert etcdctl(nodes[:1], root, "endpoint", "health", "--cluster").count("is healthy") == 3
        etcdctl(nodes[:1], root, "user", "passwd", "shop", "--interactive=false", stdin="second\n")
        assert "authentication failed" in etcdctl(nodes[1:], "--user=shop:first", "get", "/shop/a", status=1)
        etcdctl(nodes[:1], root, "user", "revoke-role", "shop", "shop")
        for login in (["--user=shop:second"], shop):
            assert "permission denied" in etcdctl(nodes[1:], *login, "get", "/shop/a", status=1)
        etcdctl(nodes, root, "auth", "disable")
        assert "user name is empty" in etcdctl(nodes, "--user=", "get", "/shop/a", status=1)


def check_address_list() -> None:
    """gRPC's C library sends a list of addresses as the authority, and moves to the second when the first dies."""
    with new_cluster() as cluster:
        # With TLS it needs one name for the certificate, and sends that instead.
        start_flotilla_without_tokens(cluster)
        target = f"ipv4:///{cluster.address('etcd', 1)},{cluster.address('etcd', 2)}"
        with grpc.insecure_channel(target, [("grpc.enable_http_proxy", 0)]) as channel:
            store, read = etcdrpc.KVStub(channel), etcdrpc.RangeRequest(key=b"a")
            # Later calls take the authority from HPACK's table.
            for _ in range(3):
                store.Put(etcdrpc.PutRequest(key=b"a"), timeout=harness.TIMEOUT_S)
            cluster.nodes[1].stop()
            assert harness.retry(lambda: store.Range(read, timeout=10), grpc.RpcError).kvs[0].version == 3


def check_import():
    """Keys keep their revisions and leases, with the changes during the import."""
    with new_cluster() as cluster:
        start_flotilla(cluster)
        source, nodes = [start_etcd(cluster)], endpoints_of(cluster)
        lease = etcdctl(source, "lease", "grant", "600").split()[1]
        for key in "abab":
            etcdctl(source, "put", key, key, f"--lease={lease}")
        etcdctl(source, "put", "large", stdin="x" * 1_500_000)
        words = ["etcd", "import", source[0], "--switch-when-idle=10s"]
        login = []
        if security.token():
            login = ["--token-file", str(cluster.folder / "importer")]
            cluster.command(
                "token",
                "create",
                "importer",
                "--role=write",
                "--service=trees",
                "--keys=flotilla-trees",
                "--to",
                login[1],
            )
        importer = cluster.start(
            BINARY, *words, *login, "--nodes", cluster.address("http"), stderr=subprocess.PIPE, text=True
        )
        assert any("following" in line for line in importer.popen.stderr)
        etcdctl(source, "txn", stdin="\ndel a\nput c 1\n\n\n")
        assert "being imported" in etcdctl(nodes, "put", "early", "1", status=1)
        assert importer.popen.wait() == 0, importer.popen.stderr.read()
        old, new = (json.loads(etcdctl(at, "get", "", "--from-key", "-w=json")) for at in (source, nodes))
        assert (new["kvs"], new["header"]["revision"]) == (old["kvs"], old["header"]["revision"] + 1)
        assert "--replace" in cluster.try_command(*words).stderr
        etcdctl(nodes, "lease", "revoke", lease)
        assert etcdctl(nodes, "get", "", "--from-key", "--keys-only").split() == ["c", "large"]


def create_expiring_keys(source: str, count: int) -> None:
    """One expires each second."""
    for lease in range(1, count + 1):
        key = base64.b64encode(b"/events/%d" % lease).decode()
        for path, body in {
            "lease/grant": {"ID": lease, "TTL": lease + 10},
            "kv/put": {"key": key, "lease": lease},
        }.items():
            harness.fetch("POST", f"http://{source}/v3/{path}", json.dumps(body).encode())


def check_import_of_users() -> None:
    """An import names the passwords to set and a key that still changes, and switches while leases expire."""
    with new_cluster() as cluster:
        start_flotilla(cluster, always_secure=True)
        source, nodes, root = [start_etcd(cluster, "--bcrypt-cost=4")], endpoints_of(cluster), "--user=root:secret"
        create_expiring_keys(source[0], 300)
        create_users(source)
        etcdctl(source, root, "user", "add", "audit:first")
        put = etcdctl_command(source, root, "put", "/forgotten/writer", "1")
        writer = cluster.start("sh", "-c", 'while "$@"; do sleep 0.2; done', "writer", *put)
        words = ["etcd", "import", source[0], "--source-user=root", "--switch-when-idle=5s"]
        words += [f"--nodes={cluster.address('http')}", f"--token-file={cluster.token_file}"]
        notes = cluster.folder / "notes"
        with notes.open("w") as output:
            importer = cluster.start(BINARY, *words, stderr=output, env=os.environ | {"ETCDCTL_PASSWORD": "secret"})
        harness.wait_for(lambda: f"the key in {notes.read_text()}", lambda: "/forgotten/writer" in notes.read_text())
        etcdctl(nodes, root, "user", "passwd", "shop", "--interactive=false", stdin="second\n")
        harness.wait_for("leases expire", lambda: not etcdctl(source, root, "get", "/events/1"))
        assert importer.popen.poll() is None, notes.read_text()
        writer.stop()
        assert importer.popen.wait(harness.TIMEOUT_S) == 0, notes.read_text()
        lists = re.findall(r"user passwd.*: (.*)", notes.read_text())
        assert (lists[0], lists[-1]) == ("audit, shop", "audit"), lists
        assert 0 < len(etcdctl(nodes, root, "get", "--prefix", "/events/", "--keys-only").split()) < 300
        for command in ("user list", "role list", "user get shop", "role get shop"):
            assert etcdctl(nodes, root, *command.split()) == etcdctl(source, root, *command.split())
        expect_only_shop(nodes, "--user=shop:second")
        assert "authentication failed" in etcdctl(nodes, "--user=audit:first", "get", "/shop/a", status=1)


def check_recipes():
    with new_cluster() as cluster:
        start_flotilla(cluster)
        subprocess.run([WORK / "clientv3", "recipes", *endpoints_of(cluster)], check=True)


def check_differences():
    for seed in range(1, 6 if IS_FULL else 2):
        with new_cluster() as cluster:
            start_flotilla(cluster)
            addresses = [f"http://{start_etcd(cluster)}", cluster.origin("etcd", 1 + seed % 3)]
            subprocess.run(
                [WORK / "clientv3", "compare", *addresses, str(seed), "100" if IS_FULL else "30"], check=True
            )


def check_auth_differences() -> None:
    for seed in range(1, 4 if IS_FULL else 2):
        with new_cluster() as cluster:
            start_flotilla_without_tokens(cluster)
            addresses = [f"http://{start_etcd(cluster, '--bcrypt-cost=4')}", *endpoints_of(cluster)]
            subprocess.run(
                [WORK / "clientv3", "compare-auth", str(seed), "150" if IS_FULL else "15", *addresses], check=True
            )


def check_traefik_and_coredns():
    """Both follow a change, also after a node has died."""
    if not CONDA.exists():
        print("Traefik and CoreDNS: skipped, because micromamba is not installed to fetch them")
        return
    with new_cluster() as cluster:
        start_flotilla(cluster)
        nodes, web, dns = endpoints_of(cluster), harness.free_port(), harness.free_port()
        etcdctl(nodes, "put", "traefik/http/routers/app/service", "app")
        etcdctl(nodes, "put", "traefik/http/services/app/loadbalancer/servers/0/url", cluster.url("", 3))
        flags = [
            f"--providers.etcd.endpoints={','.join(cluster.addresses('etcd'))}",
            f"--entrypoints.web.address=127.0.0.1:{web}",
        ]
        plugin = f"endpoint {' '.join(nodes)}"
        if authority := security.authority():
            flags += [
                f"--providers.etcd.{it}"
                for it in (f"tls.ca={authority}", "username=any", f"password={security.token()}")
            ]
            plugin += f"\ntls {authority}\ncredentials any {security.token()}"
        cluster.start(CONDA / "traefik", *flags, "--global.checknewversion=false", "--global.sendanonymoususage=false")
        (cluster.folder / "Corefile").write_text(f"test:{dns} {{\nbind 127.0.0.1\netcd {{\n{plugin}\n}}\n}}\n")
        cluster.start(CONDA / "coredns")

        def follow_change(number):
            host, address = f"app{number}.test", f"127.0.2.{number}"
            etcdctl(nodes, "put", "traefik/http/routers/app/rule", f"Host(`{host}`)")
            etcdctl(nodes, "put", "/skydns/test/app", json.dumps({"host": address}))
            harness.retry(lambda: harness.fetch("GET", f"http://127.0.0.1:{web}/readyz", headers={"Host": host}))
            dig = ["dig", "+short", "@127.0.0.1", "-p", str(dns), "app.test"]
            harness.wait_for(
                address,
                lambda: subprocess.run(dig, capture_output=True, check=False).stdout.split() == [address.encode()],
            )

        follow_change(1)
        for node in (1, 2):
            cluster.nodes[node].stop()
            follow_change(node + 1)
            cluster.nodes[node].restart()
            harness.wait_for("the node is back", cluster.is_ready)


def check_patroni():
    with new_cluster() as cluster:
        start_flotilla(cluster)
        store = {"hosts": cluster.addresses("etcd")}
        if security.authority():
            store |= {
                "protocol": "https",
                "cacert": security.authority(),
                "username": "any",
                "password": security.token(),
            }
        replica = fail_over(cluster, {"etcd3": store})
        assert etcdctl(endpoints_of(cluster)[1:], "get", "/service/db/leader").split()[1] == replica.name


def check_python_etcd3():
    """The tests that are left out fail against etcd too, but for the last: `flotilla backup` replaces snapshots."""
    left_out = "get_key_serializable get_prefix_serializable member_list lock_expire lock_refresh lock_acquire_none"
    left_out += " user_pwd_auth test_snapshot"
    port = 2379 if security.IS_PLAINTEXT_RUN else 9816
    with harness.Cluster(BINARY, {"http": 9810, "peer": 9813, "etcd": port}, size=1) as cluster:
        start_flotilla(cluster, ["access.public=etcd"])
        harness.tls_tunnel(port, 2379)
        environment = {"PATH": PATH, "ETCDCTL_API": "3", "TEST_ETCD_VERSION": "v3.4.23"}
        environment["PYTHON_ETCD_HTTP_URL"] = "http://127.0.0.1:2379"
        words = ["--quiet", "--timeout=120", "--tb=short", "-Wignore", "-pno:cacheprovider", "tests/test_etcd3.py"]
        words += ["-k", f"not ({' or '.join(left_out.split())})"]
        subprocess.run([sys.executable, "-m", "pytest", *words], cwd=WORK / "etcd3", env=environment, check=True)


PARTS = {name.removeprefix("check_"): part for name, part in globals().items() if name.startswith("check_")}

if __name__ == "__main__":
    # python-etcd3's tests take over a minute, and need the port 2379. The import waits for its reports.
    for name in sys.argv[3:] or [name for name in PARTS if IS_FULL or name not in ("python_etcd3", "import_of_users")]:
        PARTS[name]()
        print(f"etcd: {name} passed", flush=True)
