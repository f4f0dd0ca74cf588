"""Files over HTTP: S3, the web server, and the balancer in front of it."""

from __future__ import annotations

import hashlib
import hmac
import json
import time

import harness

from .clients import HttpClient, HttpRequest, call_all
from .cluster import UPSTREAM, Rounds, TrainingCluster

# Small objects are stored as values, and the others as chunks.
OBJECT_BYTES = [900] * 8 + [2800] * 6 + [30_000] * 4 + [400_000]
SITE = {"index.html": 2300, "style.css": 600, "app.js": 9000, "photo.jpg": 45_000}


def sign(request: HttpRequest, port: int, key: harness.S3Key) -> HttpRequest:
    """Signature version 4. The path and query must be in their canonical form."""
    stamp, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(request.body).hexdigest()
    headers = {"host": f"127.0.0.1:{port}", "x-amz-content-sha256": digest, "x-amz-date": stamp}
    path, _, query = request.path.partition("?")
    names, scope = ";".join(headers), f"{stamp[:8]}/us-east-1/s3/aws4_request"
    lines = [request.method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, digest]
    text = "\n".join(["AWS4-HMAC-SHA256", stamp, scope, hashlib.sha256("\n".join(lines).encode()).hexdigest()])
    signature = f"AWS4{key.secret}".encode()
    for part in (*scope.split("/"), text):
        signature = hmac.digest(signature, part.encode(), "sha256")
    proof = f"AWS4-HMAC-SHA256 Credential={key.id}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    return request._replace(headers=headers | {"authorization": proof})


def s3_objects(cluster: TrainingCluster) -> Rounds:
    clients = cluster.connect(HttpClient, "s3", 12)
    key = cluster.s3_key("create", "objects", "--role=write") if cluster.topology.is_secure else None

    def run(requests: list[HttpRequest]) -> None:
        ports = (clients[number % len(clients)].port for number in range(len(requests)))
        call_all(clients, (sign(it, port, key) if key else it for it, port in zip(requests, ports, strict=True)))

    run([HttpRequest("PUT", "/photos")])
    run([HttpRequest("PUT", "/photos/film", cluster.value(5_000_000))])
    run([HttpRequest("GET", "/photos/film")])
    while True:
        paths = list(dict.fromkeys(f"/photos/2027/{cluster.key()}" for _ in range(36)))
        run([HttpRequest("PUT", path, cluster.value(cluster.dice.choice(OBJECT_BYTES))) for path in paths])
        run([HttpRequest("GET", path) for path in paths * 3])
        run([HttpRequest("GET", "/photos?list-type=2&max-keys=150"), HttpRequest("DELETE", paths[0])])
        yield


def web_site(cluster: TrainingCluster) -> Rounds:
    publish_site(cluster)
    yield from visit_site(cluster, "web")


def balanced_requests(cluster: TrainingCluster) -> Rounds:
    publish_site(cluster)
    pools = {"site": {"backends": dict.fromkeys(cluster.addresses(UPSTREAM), 1)}}
    config = cluster.folder / "balancer.json"
    config.write_text(json.dumps({"routes": [{"pool": "site"}], "pools": pools}))
    cluster.command("balancer", "set", str(config))
    yield from visit_site(cluster, "balancer")


def publish_site(cluster: TrainingCluster) -> None:
    if not (folder := cluster.folder / "site").exists():
        folder.mkdir()
        for name, size in SITE.items():
            (folder / name).write_bytes(cluster.value(size))
        cluster.command("web", "publish", str(folder))


def visit_site(cluster: TrainingCluster, listener: str) -> Rounds:
    def is_served(node: int) -> bool:
        return harness.is_ok(f"{cluster.origin(listener, node)}/index.html")

    cluster.wait_until(f"{listener} serves the site", lambda: all(map(is_served, cluster.ids)))
    clients = cluster.connect(HttpClient, listener, 21)
    encodings = [{}, {}, {"accept-encoding": "gzip, deflate, br"}]
    requests = [HttpRequest("GET", f"/{name}", headers=headers) for name in ("", *SITE) for headers in encodings]
    while True:
        call_all(clients, cluster.dice.choices(requests, k=210))
        # Visitors come and go, each with a handshake.
        with HttpClient(cluster.dice.choice(clients).port) as visitor:
            call_all([visitor], requests)
        yield
