#!/usr/bin/env python3
"""Compares the web server with nginx and the balancer with HAProxy: wrk requests the same files and upstreams from each in turn.

    apt-get install nginx-light haproxy wrk      # on Debian
    bench/serving.py target/dist/flotilla

Everything listens on loopback, and is ended at the end.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from comparison.records import emit
from comparison.rounds import median_and_range, medians
from harness import Cluster, cpu_seconds, fetch, retry

# Ports are consecutive from here.
PORT = 8390
HTTP, PEER, WEB, BALANCER, NGINX, HAPROXY, FIRST, SECOND = range(PORT, PORT + 8)

FILES = {"1 KiB": ("small.txt", 1 << 10), "100 KiB": ("large.bin", 100 << 10)}

NGINX_CONFIG = """
worker_processes {workers};
daemon off;
pid {folder}/nginx-{port}.pid;
error_log stderr crit;
events {{ worker_connections 4096; }}
http {{
    access_log off;
    sendfile on;
    keepalive_requests 1000000000;
    open_file_cache max=1000 inactive=60s;
    client_body_temp_path {folder}/temporary;
    proxy_temp_path {folder}/temporary;
    fastcgi_temp_path {folder}/temporary;
    uwsgi_temp_path {folder}/temporary;
    scgi_temp_path {folder}/temporary;
    server {{ {listen} root {folder}/site; }}
}}
"""

HAPROXY_CONFIG = f"""
global
    nbthread 2
    maxconn 2000
defaults
    mode http
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    http-reuse always
    option forwardfor
frontend front
    bind 127.0.0.1:{HAPROXY}
    default_backend back
backend back
    balance random(2)
    server first 127.0.0.1:{FIRST}
    server second 127.0.0.1:{SECOND}
"""


class Reading(NamedTuple):
    """The result of one wrk run."""

    per_second: float
    p99_ms: float
    cpu_us: float


def processor_time(process: int) -> float:
    """The CPU seconds of a process and its children."""
    children = Path(f"/proc/{process}/task/{process}/children").read_text().split()
    return cpu_seconds(process) + sum(processor_time(int(child)) for child in children)


def run_wrk(port: int, file: str, process: int, seconds: int) -> Reading:
    command = ["wrk", "-t1", "-c32", f"-d{seconds}s", "--latency", f"http://127.0.0.1:{port}/{file}"]
    before = processor_time(process)
    wrk_output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    used = processor_time(process) - before
    if "Non-2xx" in wrk_output or "Socket errors" in wrk_output:
        sys.exit(f"port {port} did not answer all requests:\n{wrk_output}")
    rate = re.search(r"Requests/sec:\s+([\d.]+)", wrk_output)
    count = re.search(r"(\d+) requests in", wrk_output)
    p99_match = re.search(r"\n\s+99%\s+([\d.]+)(us|ms|s)", wrk_output)
    if not (rate and count and p99_match):
        sys.exit(f"unexpected output from wrk:\n{wrk_output}")
    unit = {"us": 1e-3, "ms": 1.0, "s": 1e3}[p99_match[2]]
    return Reading(float(rate[1]), float(p99_match[1]) * unit, used / int(count[1]) * 1e6)


def compare(what: str, file: str, ours: tuple[int, int], theirs: tuple[int, int], rounds: int, seconds: int) -> None:
    pairs = [(run_wrk(ours[0], file, ours[1], seconds), run_wrk(theirs[0], file, theirs[1], seconds)) for _ in range(rounds)]
    for own, their in pairs:
        emit(workload=what, server="flotilla", **own._asdict())
        emit(workload=what, server="peer", **their._asdict())
    row = [what]
    for field, middle, other in zip(Reading._fields, *map(medians, zip(*pairs))):
        ratios = [getattr(own, field) / max(getattr(their, field), 1e-9) for own, their in pairs]
        row.append(f"{middle:,.1f}, {other:,.1f}: {median_and_range(ratios)}")
    print(" | ".join(row), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="flotilla, fully optimised")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--set", action="append", default=[], metavar="SETTING=VALUE", help="for flotilla's node")
    arguments = parser.parse_args()
    with Cluster(arguments.binary, {"http": HTTP, "peer": PEER, "web": WEB, "balancer": BALANCER}, size=1) as cluster:
        folder = cluster.folder
        # nginx reads as another user.
        folder.chmod(0o755)
        (folder / "site").mkdir()
        for name, size in FILES.values():
            (folder / "site" / name).write_bytes(os.urandom(size // 2).hex().encode())
        (folder / "haproxy.cfg").write_text(HAPROXY_CONFIG)
        servers = {}
        for workers, ports in ((2, [NGINX]), (1, [FIRST, SECOND])):
            config = folder / f"nginx-{ports[0]}.conf"
            listen = " ".join(f"listen 127.0.0.1:{port};" for port in ports)
            config.write_text(NGINX_CONFIG.format(workers=workers, port=ports[0], folder=folder, listen=listen))
            servers[ports[0]] = cluster.start("nginx", "-c", config, stop_signal=signal.SIGTERM).pid
        proxy = cluster.start("haproxy", "-f", "haproxy.cfg").pid
        cluster.start_nodes(arguments.set)
        node = cluster.nodes[1].pid
        print(cluster.command("web", "publish", str(folder / "site")), end="")
        config = f'{{"routes":[{{"pool":"b"}}],"pools":{{"b":{{"backends":{{"127.0.0.1:{FIRST}":1,"127.0.0.1:{SECOND}":1}}}}}}}}'
        fetch("PUT", cluster.url("/v1/balancer"), config.encode())
        for port in (WEB, BALANCER, NGINX, HAPROXY):
            retry(lambda: fetch("GET", f"http://127.0.0.1:{port}/small.txt"))
        print("flotilla, peer: ratio (range) | requests a second | p99 in ms | processor time of a request in us")
        for size, (name, _) in FILES.items():
            compare(f"web server, {size}, beside nginx", name, (WEB, node), (NGINX, servers[NGINX]), arguments.rounds, arguments.seconds)
        for size, (name, _) in FILES.items():
            compare(f"balancer, {size}, beside HAProxy", name, (BALANCER, node), (HAPROXY, proxy), arguments.rounds, arguments.seconds)


if __name__ == "__main__":
    main()
