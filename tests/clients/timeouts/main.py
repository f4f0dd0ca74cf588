"""Stock libraries resume after their node falls silent: with the manual's timeouts, and at their defaults behind `run`.

python main.py FLOTILLA CLIENTS [--modes settings relay defaults] [--limit SECONDS]

Prints each client's longest pause. CLIENTS is the folder in which tests/clients/run installs them. The mode `defaults`
connects directly, and may hang. Each mode is an application; all use the same keys, queues and channels, and none may
read another's. Needs root, for namespaces in which it drops packets and replaces /etc/hosts.
"""

from __future__ import annotations

import argparse
import itertools
import json
import math
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness import TIMEOUT_S, Cluster, Process, installed, wait_for
from harness.security import CA_VARIABLES

HERE = Path(__file__).resolve().parent
PAGE = (HERE / "../../../docs/use/applications/client-timeouts.md").read_text()
SNIPPETS = dict(
    re.findall(r"^## ([^\n]+)\n(?:(?!^## ).)*?^```(?:python|js)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
)
# The rows of the page's table.
CLIENTS = re.findall(r"^\| ([^|]+) \| \d", PAGE, re.MULTILINE)

NAME = "flotilla.test"
HOSTS = {1: "127.0.0.11", 2: "127.0.0.12", 3: "127.0.0.13"}
PORTS = {"http": 7101, "peer": 7201, "redis": 6379, "s3": 9000, "kafka": 9092}
ISOLATED = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
# Lets the firewall tell clients from nodes.
CLIENT_GROUP = 4242
# A client with several connections may resume and stall again.
OBSERVATION_S = 12


class NamedCluster(Cluster):
    """Nodes with the same ports under one name, whose first address is that of node 1."""

    def address(self, listener: str, node: int = 1) -> str:
        return f"{HOSTS[node]}:{self.ports[listener]}"

    def start(self, *command: str | Path, **options: Any) -> Process:
        """Linux shares a busy CPU among sessions. In one session, the nodes would miss the manual's timeouts."""
        return super().start(*command, start_new_session=True, **options)

    def start_under_name(self) -> None:
        hosts = self.folder / "hosts"
        hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{host} {NAME}\n" for host in HOSTS.values()))
        subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
        subprocess.run([installed("ip"), "link", "set", "lo", "up"], check=True)
        self.start_test_nodes(
            ["groups=1", "services.topics.enabled=true", "services.logs.enabled=true"], always_secure=True
        )
        os.environ["XDG_CONFIG_HOME"] = str(self.folder / ".config")

    def let_first_node_lead(self) -> None:
        """The only group's leader also leads Kafka's partitions and coordinates its consumers."""
        wait_for("n1 to lead", lambda: self.try_command("group", "lead", "g1", "n1").returncode == 0)

    def silence_first_node(self) -> None:
        """The signal covers the connections that the node has opened, which come from 127.0.0.1."""
        iptables(f"-A INPUT -d {HOSTS[1]} -j DROP")
        iptables(f"-A INPUT -s {HOSTS[1]} -j DROP")
        self.nodes[1].send_signal(signal.SIGSTOP)


class ClientSteps:
    """The times at which the clients of one application have completed a step."""

    def __init__(self, mode: str) -> None:
        self.mode = mode
        self.times: dict[str, list[float]] = {client: [] for client in CLIENTS}
        self.unexpected: list[str] = []

    def follow(self, lines: Iterable[str]) -> None:
        for line in lines:
            client, _, owner = line.strip().partition("\t")
            if client in self.times and owner == self.mode:
                self.times[client].append(time.monotonic())
            else:
                self.unexpected.append(line)

    def is_stalled(self, client: str, since: float) -> bool:
        return max(self.times[client], default=0) < since

    def longest_pause(self, client: str, since: float) -> float:
        times = [since, *(at for at in self.times[client] if at > since)]
        if times[-1] < since + OBSERVATION_S:
            return math.inf
        return max(end - start for start, end in itertools.pairwise(times))


def iptables(rule: str) -> None:
    subprocess.run([installed("iptables"), *rule.split()], check=True)


def start_application(cluster: Cluster, installation: Path, mode: str) -> ClientSteps:
    # Without the harness' CA variables: the application's own must suffice.
    environment = {name: value for name, value in cluster.client_environment().items() if name not in CA_VARIABLES}
    environment |= {"PYTHONPATH": str(HERE), "NODE_PATH": str(installation / "node_modules"), "C_FORCE_ROOT": "1"}
    environment["SNIPPETS"] = json.dumps(SNIPPETS if mode == "settings" else None)
    prefix = [cluster.binary, "run", "--app", mode, "--"] if mode == "relay" else []
    if not prefix:
        command = [cluster.binary, "app", "env", mode, "--host", NAME, "--format", "json"]
        environment |= json.loads(subprocess.check_output(command, env=environment))
    steps, celery = ClientSteps(mode), installation / "queues/bin/python"
    for program in (
        [installation / "python/bin/python", HERE / "libraries.py"],
        [celery, HERE / "celery_app.py"],
        [celery, "-m", "celery", "--quiet", "--app=celery_app", "worker", "--concurrency=2"],
        ["node", HERE / "libraries.cjs"],
    ):
        process = cluster.start(
            *prefix, *program, env=environment, group=CLIENT_GROUP, stdout=subprocess.PIPE, text=True
        )
        threading.Thread(target=steps.follow, args=[process.popen.stdout], daemon=True).start()
    return steps


def wait_for_steps(
    applications: list[ClientSteps], since: float, clients: list[str] = CLIENTS, timeout_s: float = TIMEOUT_S
) -> None:
    def stalled() -> list[str]:
        return [f"{steps.mode}: {name}" for steps in applications for name in clients if steps.is_stalled(name, since)]

    wait_for(lambda: f"a step of {stalled()}", lambda: not stalled(), timeout_s)


def start_clients_at_first_node(cluster: NamedCluster, installation: Path, modes: list[str]) -> list[ClientSteps]:
    """The relay would spread the connections, so the other nodes refuse them at first, except Kafka's."""
    ports = ",".join(str(PORTS[listener]) for listener in ("http", "redis", "s3"))
    others = f"-d {HOSTS[2]},{HOSTS[3]} -p tcp -m multiport --dports {ports}"
    iptables(f"-A OUTPUT {others} -m owner --gid-owner {CLIENT_GROUP} -j REJECT --reject-with tcp-reset")
    for mode in modes:
        cluster.command("app", "create", mode)
        cluster.command("topic", "create", f"{mode}.orders", "--partitions=2")
    cluster.let_first_node_lead()
    applications = [start_application(cluster, installation, mode) for mode in modes]
    # Kafka's clients follow the leader, which may have changed.
    wait_for_steps(applications, time.monotonic(), [client for client in CLIENTS if "kafka" not in client])
    iptables("-F OUTPUT")
    cluster.let_first_node_lead()
    # The relay's probes find the other nodes meanwhile.
    wait_for_steps(applications, time.monotonic() + 1)
    return applications


def enter_namespaces() -> None:
    """Starts this program again as their first process, whose end also ends all others."""
    if os.environ.pop("FLOTILLA_TEST_ISOLATED", None) and os.getpid() == 1:
        return
    probe = subprocess.run([*ISOLATED, "true"], capture_output=True, text=True, check=False)
    if probe.returncode != 0:
        print(f"timeouts: skipped, because namespaces cannot be created here: {probe.stderr}")
        sys.exit()
    os.execvpe("unshare", [*ISOLATED, sys.executable, *sys.argv], os.environ | {"FLOTILLA_TEST_ISOLATED": "1"})


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("binary", type=Path)
    parser.add_argument("clients", type=Path)
    parser.add_argument("--modes", nargs="+", choices=["settings", "relay", "defaults"], default=["settings", "relay"])
    # Below the 60 s after which boto3 and librdkafka give up by themselves.
    parser.add_argument("--limit", type=float, default=45)
    options = parser.parse_args()
    assert CLIENTS and SNIPPETS, "the page has lost its table or its code"
    enter_namespaces()
    with NamedCluster(options.binary, PORTS) as cluster:
        cluster.start_under_name()
        applications = start_clients_at_first_node(cluster, options.clients.resolve(), options.modes)
        cluster.silence_first_node()
        silenced_at, failures = time.monotonic(), []
        # The table shows who hangs.
        with suppress(AssertionError):
            wait_for_steps(applications, silenced_at + OBSERVATION_S, timeout_s=OBSERVATION_S + options.limit)
        print("".join(f"{mode:>10}" for mode in options.modes))
        for client in CLIENTS:
            pauses = {steps.mode: steps.longest_pause(client, silenced_at) for steps in applications}
            print("".join(f"{pause:8.1f} s" for pause in pauses.values()), client, sep="  ", flush=True)
            failures += [(mode, client) for mode in pauses if mode != "defaults" and pauses[mode] > options.limit]
        assert not failures, f"these paused for more than {options.limit} s: {failures}"
        for steps in applications:
            assert not steps.unexpected, f"{steps.mode} read foreign data, or lacks a row: {steps.unexpected[:5]}"


if __name__ == "__main__":
    main()
