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
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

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


@contextmanager
def running(command: list[str], folder: Path) -> Iterator[int]:
    """Runs a process for the duration of the context, and yields its pid."""
    log = (folder / f"{Path(command[0]).name}.log").open("ab")
    process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        yield process.pid
    finally:
        process.terminate()
        process.wait()


def wait_for(port: int, path: str = "/small.txt") -> None:
    for _ in range(600):
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5):
                return
        except OSError:
            time.sleep(0.1)
    sys.exit(f"nothing answers at port {port}")


def processor_time(process: int) -> float:
    """The CPU seconds of a process and its children."""
    children = Path(f"/proc/{process}/task/{process}/children").read_text().split()
    fields = Path(f"/proc/{process}/stat").read_text().rsplit(")", 1)[1].split()
    own = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return own + sum(processor_time(int(child)) for child in children)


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
    row = [what]
    for field in Reading._fields:
        ratios = sorted(getattr(own, field) / max(getattr(their, field), 1e-9) for own, their in pairs)
        middle = [statistics.median(getattr(pair[side], field) for pair in pairs) for side in (0, 1)]
        row.append(f"{middle[0]:,.1f}, {middle[1]:,.1f}: {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")
    print(" | ".join(row), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="flotilla, fully optimised")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5)
    arguments = parser.parse_args()
    binary = str(arguments.binary.resolve())
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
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
            servers[ports[0]] = stack.enter_context(running(["nginx", "-c", str(config)], folder))
        proxy = stack.enter_context(running(["haproxy", "-f", str(folder / "haproxy.cfg")], folder))
        settings = [f"web.listen=127.0.0.1:{WEB}", f"balancer.listen=127.0.0.1:{BALANCER}", "web.enabled=true", "balancer.enabled=true"]
        options = [option for setting in settings for option in ("--set", f"services.{setting}")]
        members = f"1=127.0.0.1:{PEER}/127.0.0.1:{HTTP}"
        places = ["--data", str(folder / "data"), "--http-listen", f"127.0.0.1:{HTTP}", "--peer-listen", f"127.0.0.1:{PEER}"]
        node = stack.enter_context(running([binary, "server", "--node", "1", "--members", members, *places, *options], folder))
        wait_for(HTTP, "/readyz")
        subprocess.run([binary, "web", "publish", str(folder / "site"), "--nodes", f"127.0.0.1:{HTTP}"], check=True)
        config = f'{{"routes":[{{"pool":"b"}}],"pools":{{"b":{{"backends":{{"127.0.0.1:{FIRST}":1,"127.0.0.1:{SECOND}":1}}}}}}}}'
        request = urllib.request.Request(f"http://127.0.0.1:{HTTP}/v1/balancer", config.encode(), method="PUT")
        urllib.request.urlopen(request, timeout=10).close()
        for port in (WEB, BALANCER, NGINX, HAPROXY):
            wait_for(port)
        print("flotilla, peer: ratio (range) | requests a second | p99 in ms | processor time of a request in us")
        for size, (name, _) in FILES.items():
            compare(f"web server, {size}, beside nginx", name, (WEB, node), (NGINX, servers[NGINX]), arguments.rounds, arguments.seconds)
        for size, (name, _) in FILES.items():
            compare(f"balancer, {size}, beside HAProxy", name, (BALANCER, node), (HAPROXY, proxy), arguments.rounds, arguments.seconds)


if __name__ == "__main__":
    main()
