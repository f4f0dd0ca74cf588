"""A large Kubernetes restarts on nodes with 1 GiB: kubernetes_sizing.py FLOTILLA FOLDER [TYPES SECRETS_MB]

FOLDER has Kubernetes' programs. By default there are 300 custom resource types and 300 MB of Secrets. The API server
restarts alone, and then with all nodes, which read the values from disk. Each step prints the figures for docs/use/etcd/README.md.
"""

import base64
import random
import socket
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import harness
from kubernetes import CORE, ApiError, ApiServer, EtcdNodes
from servers import start_flotilla

TYPES, SECRETS_MB = map(int, sys.argv[3:] or (300, 300))
SECRET_BYTES = 500_000
SECRETS = SECRETS_MB * 1_000_000 // SECRET_BYTES
MEMORY_LIMIT_BYTES = 1 << 30
READY_TIMEOUT_S = 600


def create(api: ApiServer, path: str, name: str, fields: dict[str, object]) -> None:
    def attempt() -> None:
        try:
            api.call("POST", path, {"metadata": {"name": name}, **fields})
        except ApiError as error:
            # An earlier attempt may have taken effect.
            if error.status != 409:
                raise

    harness.retry(attempt)


def group_of(number: int) -> str:
    return f"group{number // 10}.test.example"


def objects_path(number: int) -> str:
    return f"/apis/{group_of(number)}/v1/type{number}s"


def create_type(api: ApiServer, number: int) -> None:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": f"type{number}s", "kind": f"Type{number}"}
    spec = {"group": group_of(number), "scope": "Cluster", "names": names, "versions": [version]}
    path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    create(api, path, f"type{number}s.{group_of(number)}", {"spec": spec})


def create_object(api: ApiServer, number: int) -> None:
    create(api, objects_path(number), "only", {"apiVersion": f"{group_of(number)}/v1", "kind": f"Type{number}"})


def secret_data(number: int) -> dict[str, str]:
    return {"content": base64.b64encode(random.Random(number).randbytes(SECRET_BYTES)).decode()}


def create_secret(api: ApiServer, number: int) -> None:
    create(api, f"{CORE}/secrets", f"secret{number}", {"data": secret_data(number)})


def check_object(api: ApiServer, number: int) -> None:
    """Version 0 asks the API server's cache, which answers only once it has listed the type."""
    assert len(api.retry("GET", f"{objects_path(number)}?resourceVersion=0")["items"]) == 1, number


def check_secret(api: ApiServer, number: int) -> None:
    secret = api.retry("GET", f"{CORE}/secrets/secret{number}?resourceVersion=0")
    assert secret["data"] == secret_data(number), number


def is_ready(api: ApiServer) -> bool:
    try:
        api.check_ready()
    except OSError:
        return False
    return True


def count_connections(nodes: EtcdNodes, node: int) -> int:
    """The established ones at the node's etcd port."""
    local = f"{int.from_bytes(socket.inet_aton(nodes.host(node)), sys.byteorder):08X}:{nodes.ports['etcd']:04X}"
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return sum(row[1] == local and row[3] == "01" for row in rows)


@contextmanager
def measure(nodes: EtcdNodes, step: str) -> Iterator[None]:
    """A peak counts from the node's start. No cgroup enforces the limit, so the peak must show that it was kept."""
    began = time.monotonic()
    yield
    took_s, connections = time.monotonic() - began, [count_connections(nodes, node) for node in nodes.ids]
    peaks = [process.memory_bytes("VmHWM") for process in nodes.nodes.values()]
    figures = f"{took_s:.1f} s, connections {connections}, peak MiB {[peak >> 20 for peak in peaks]}"
    print(f"kubernetes: {step}: {figures}", flush=True)
    assert max(peaks) < MEMORY_LIMIT_BYTES


def check_restarts() -> None:
    with ThreadPoolExecutor(4) as pool, EtcdNodes() as nodes:
        start_flotilla(nodes, [f"memory_bytes_max={MEMORY_LIMIT_BYTES}"], always_secure=True)
        with measure(nodes, "an empty API server is ready"):
            api = nodes.start_api_server()
        with measure(nodes, f"{TYPES} types are created"):
            list(pool.map(lambda number: create_type(api, number), range(TYPES)))
            list(pool.map(lambda number: create_object(api, number), range(TYPES)))
        with measure(nodes, f"{SECRETS_MB} MB of Secrets are created"):
            list(pool.map(lambda number: create_secret(api, number), range(SECRETS)))
        for restarts_nodes in (False, True):
            api.process.stop()
            if restarts_nodes:
                with measure(nodes, "all nodes are killed, and ready again"):
                    for process in nodes.nodes.values():
                        process.restart()
                    harness.wait_for("the nodes are ready", nodes.is_ready, READY_TIMEOUT_S)
            with measure(nodes, "the API server is restarted, and ready"):
                api.process.restart()
                harness.wait_for("the API server is ready", lambda: is_ready(api), READY_TIMEOUT_S, 0.5)
            with measure(nodes, "all objects are read"):
                list(pool.map(lambda number: check_object(api, number), range(TYPES)))
                list(pool.map(lambda number: check_secret(api, number), range(SECRETS)))
                api.retry("POST", f"{CORE}/configmaps", {"metadata": {"generateName": "after"}})
            assert all(count_connections(nodes, node) > TYPES for node in nodes.ids)


if __name__ == "__main__":
    check_restarts()
