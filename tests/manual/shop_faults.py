"""Under shoppers, faults and rotations lose nothing that the shop has acknowledged, and every client resumes.

`application` runs this on its machines, once it has followed the page. With --long, no pause may exceed 5 s, and
none of the shop's programs may exit while its machine reaches the cluster.
"""

import json
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from threading import Event, Thread

from celery import Celery
from kombu.exceptions import OperationalError
from redis import RedisError
from shop_logins import LOGINS
from shoppers import HANG_S, NODES, Browser, ClientTimeline, PurchaseLedger, connect_tls, has_receipt

SHOP_MACHINES = NODES[:2]
PAUSE_MAX_S = 5
PROBE_INTERVAL_S = 1


def run(*command: str) -> str:
    result = subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True, timeout=180)
    assert result.returncode == 0, f"{command} exited with {result.returncode}: {result.stdout}"
    return result.stdout


def ssh(host: str, command: str) -> str:
    return run("ssh", f"root@{host}", command)


def shell(command: str) -> None:
    """Runs a command with the functions that `application` exports."""
    run("bash", "-euo", "pipefail", "-c", command)


def log_path(host: str, unit: str) -> Path:
    return Path(f"/run/machines/{host}/root/run/{unit}.log")


def read_logs(*units: str) -> str:
    return "".join(log_path(host, unit).read_text() for host in SHOP_MACHINES for unit in units)


def program_exits(host: str) -> list[str]:
    logs = "".join(log_path(host, unit).read_text() for unit in ("shop-web", "shop-jobs", "shop-reviews"))
    return re.findall(r"systemctl: (.*)", logs)


def fetch_variables(app: str = "shop") -> dict[str, dict[str, str]]:
    return {host: json.loads(run("flotilla", "app", "env", app, "--format=json", "--host", host)) for host in NODES}


def wait_until(what: str, condition: Callable[[], object], timeout_s: float = 120) -> None:
    deadline, cause = time.monotonic() + timeout_s, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, HTTPException) as error:
            cause = error
        time.sleep(0.2)
    raise AssertionError(f"waited {timeout_s} s for {what}") from cause


def busiest_node(candidates: list[str]) -> str:
    """Returns the node with the most connections from the shop, among those that lead a group."""
    deadline = time.monotonic() + 120
    while True:
        sockets = "".join(ssh(host, 'ss -Htne state established | grep "uid:$(id -u shop) "') for host in SHOP_MACHINES)
        # Connections to the shop's own port come from the balancers.
        peers = [line.split()[3].split(":")[0] for line in sockets.splitlines() if ":8000 " not in line]
        groups = json.loads(run("flotilla", "status", "--output", "json"))["groups"]
        leaders = [NODES[group["leader"] - 1] for group in groups if group["leader"]]
        if busy := [host for host in candidates if host in peers and host in leaders]:
            host = max(busy, key=peers.count)
            print(f"{host} has {peers.count(host)} of the shop's connections, and leads {leaders.count(host)} groups")
            return host
        assert time.monotonic() < deadline, f"no leader among {leaders} has a connection from the shop"
        time.sleep(1)


def visitor_certificate(host: str) -> bytes | None:
    with connect_tls(host, HANG_S) as connection:
        return connection.getpeercert(binary_form=True)


def node_certificate(host: str) -> str:
    return ssl.get_server_certificate((host, 7101), timeout=HANG_S)


def check_logins(variables_by_host: dict[str, dict[str, str]], is_accepted: bool) -> None:
    for host, variables in variables_by_host.items():
        for accepts in LOGINS:
            is_expected = partial(lambda accepts, variables: accepts(variables) == is_accepted, accepts, variables)
            wait_until(f"{accepts.__name__} at {host} to be {is_accepted}", is_expected, HANG_S)


class ShopScenario:
    def __init__(self, hold_s: float) -> None:
        self.hold_s = hold_s
        self.ledger = PurchaseLedger()
        self.stop = Event()
        self.threads: list[Thread] = []
        self.clients: list[ClientTimeline] = []
        self.variables_by_host = fetch_variables()
        self.exits_while_cut_off = 0
        # By fault, then by client.
        self.pauses_s: dict[str, dict[str, float]] = {}

    def start_clients(self) -> None:
        actions = {
            "sessions (redis-py)": self.ledger.fill_cart,
            "orders (Celery)": self.ledger.order,
            "uploads (boto3)": self.ledger.upload,
            "events (Kafka)": self.ledger.review,
        }
        for number, (name, action) in enumerate(actions.items()):
            browser = Browser(NODES[number:] + NODES[:number], timeout_s=2)
            self.spawn(ClientTimeline(f"{name}, HTTPS", []), ClientTimeline.repeat, action, browser)
            # A retry at the other copy of the shop would hide a library that hangs. These wait for one copy.
            for host in SHOP_MACHINES:
                browser = Browser([host], uses_balancer=False)
                self.spawn(ClientTimeline(f"{name}, direct", [host]), ClientTimeline.repeat, action, browser)
        for node in NODES:
            Thread(target=self.send_probe_jobs, args=[node], daemon=True).start()
        for host in SHOP_MACHINES:
            logs = [log_path(host, "shop-jobs")]
            self.spawn(ClientTimeline("each Celery worker", [host]), ClientTimeline.follow, logs, "succeeded in")
        logs = [log_path(host, "shop-jobs") for host in SHOP_MACHINES]
        self.spawn(ClientTimeline("receipts (either worker)", []), ClientTimeline.follow, logs, "receipt.* succeeded")
        logs = [log_path(host, "shop-reviews") for host in SHOP_MACHINES]
        self.spawn(ClientTimeline("Kafka consumer", SHOP_MACHINES), ClientTimeline.follow, logs, "published review")
        self.wait_for_clients(timeout_s=120)

    def send_probe_jobs(self, node: str) -> None:
        """Feeds each worker's own queue with a built-in task. Every node has a sender, so none has to fail over."""
        celery = Celery(set_as_current=False)
        celery.conf.broker_transport_options = {"socket_timeout": 5, "max_retries": 0}
        while not self.stop.wait(0.2):
            url = self.variables_by_host[node]["REDIS_URL"]
            with suppress(OperationalError, RedisError, OSError), celery.connection_for_write(url) as connection:
                while not self.stop.is_set() and url == self.variables_by_host[node]["REDIS_URL"]:
                    for host in SHOP_MACHINES:
                        celery.send_task("celery.accumulate", queue=host, connection=connection, retry=False)
                    self.stop.wait(PROBE_INTERVAL_S)

    def spawn(self, client: ClientTimeline, loop: Callable[..., None], *arguments: object) -> None:
        self.clients.append(client)
        self.threads.append(Thread(target=loop, args=(client, *arguments, self.stop), daemon=True))
        self.threads[-1].start()

    def stop_clients(self) -> None:
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def clients_without(self, down: Sequence[str]) -> list[ClientTimeline]:
        return [client for client in self.clients if set(down).isdisjoint(client.machines)]

    def wait_for_clients(self, down: Sequence[str] = (), timeout_s: float = HANG_S) -> None:
        since = time.monotonic()
        while waiting := [client for client in self.clients_without(down) if not client.has_resumed(since)]:
            details = [(client.name, client.machines, client.last_error) for client in waiting]
            assert time.monotonic() < since + timeout_s, f"these clients hang: {details}"
            time.sleep(0.1)

    @contextmanager
    def measure(self, fault: str, down: Sequence[str] = ()) -> Iterator[None]:
        """Records the pauses during a fault and its repair. `down` names machines where it stops the shop itself."""
        since = time.monotonic()
        yield
        self.wait_for_clients(timeout_s=120 if down else HANG_S)
        pauses = self.pauses_s.setdefault(fault, {})
        for client in self.clients_without(down):
            pause_s, began = client.longest_pause(since)
            pauses[client.name] = max(pauses.get(client.name, 0), pause_s)
            if pause_s > PAUSE_MAX_S:
                start = time.strftime("%T", time.gmtime(time.time() - time.monotonic() + began))
                print(f"{client.name} {client.machines} paused for {pause_s:.1f} s from {start} UTC")
        print(f"--- {fault}: {time.monotonic() - since:.0f} s")

    def outage(self, fault: str, host: str, begin: str, end: str, down: Sequence[str] = ()) -> None:
        with self.measure(fault, down):
            ssh(host, begin)
            time.sleep(self.hold_s)
            self.wait_for_clients(down)
            self.recover(host, end)

    def recover(self, host: str, command: str) -> None:
        ssh(host, command)
        run("flotilla", "ready", "--nodes", f"{host}:7101", "--timeout", "2m")

    def kill_node(self) -> None:
        self.outage("kill", busiest_node(NODES), "systemctl kill --signal KILL flotilla", "systemctl restart flotilla")

    def silence_node(self) -> None:
        """Drops the node's packets, also to the shop on its own machine, which must move to another node."""
        host = busiest_node(NODES)
        ports = ",".join(re.findall(r":(\d+) .*", ssh(host, 'ss -Hltne | grep "uid:$(id -u flotilla) "')))
        rules = [
            f"INPUT -p tcp -m multiport --dports {ports}",
            "OUTPUT -m owner --uid-owner flotilla",
            # A closed socket has no owner, and its last packets would tell the client to move.
            f"OUTPUT -p tcp -m multiport --sports {ports}",
        ]
        self.drop_packets("silent node", host, rules)

    def silence_machine(self) -> None:
        """Cuts off a node and a copy of the shop, which the other balancers must avoid."""
        host = SHOP_MACHINES[0]
        exits_before = len(program_exits(host))
        self.drop_packets("silent machine", host, ["INPUT -i eth0", "OUTPUT -o eth0"], down=[host])
        # A Celery 5.7 worker crashes if it reaches no broker to give an unacknowledged job back to.
        self.exits_while_cut_off = len(program_exits(host)) - exits_before

    def drop_packets(self, fault: str, host: str, rules: list[str], down: Sequence[str] = ()) -> None:
        self.outage(fault, host, " && ".join(f"iptables -A {rule} -j DROP" for rule in rules), "iptables -F", down)

    def restart_nodes(self) -> None:
        with self.measure("restarts"):
            for host in NODES:
                self.recover(host, "systemctl restart flotilla")
                self.wait_for_clients()

    def rotate_secret(self) -> None:
        old = self.variables_by_host
        with self.measure("new secret", down=SHOP_MACHINES):
            shell("section 'Rotate the secret'")
            self.variables_by_host = fetch_variables()
        with self.measure("old secret"):
            check_logins(old, is_accepted=True)
            shell("section 'End the old secret'")
            check_logins(old, is_accepted=False)

    def renew_certificates(self) -> None:
        with self.measure("certificates"):
            old = [(fetch, host, fetch(host)) for fetch in (visitor_certificate, node_certificate) for host in NODES]
            shell("section 'Renew the certificates'")
            wait_until("new certificates", lambda: all(fetch(host) != before for fetch, host, before in old))

    def print_pauses(self) -> None:
        print(f"{'longest pause in seconds':28}", *self.pauses_s, sep="  ")
        for name in dict.fromkeys(client.name for client in self.clients):
            cells = {fault: f"{pauses[name]:.1f}" if name in pauses else "-" for fault, pauses in self.pauses_s.items()}
            print(f"{name:28}", *(cell.rjust(len(fault)) for fault, cell in cells.items()), sep="  ")


def check_data(ledger: PurchaseLedger) -> None:
    browser = Browser(NODES)
    for path, photo in ledger.photos.items():
        wait_until(path, partial(lambda path, photo: browser.get(path) == photo.encode(), path, photo))
    for order_id in ledger.orders:
        wait_until(f"order {order_id} with its receipt", partial(has_receipt, browser, order_id))
    wait_until("all reviews", lambda: set(ledger.reviews) <= set(re.findall(r"\w+", browser.get("/").decode())))
    print(f"found all {len(ledger.orders)} orders and jobs, {len(ledger.photos)} uploads, {len(ledger.reviews)} events")


def check_queue(ledger: PurchaseLedger) -> None:
    """The sweep must not hide a queue that loses jobs. A worker's connection can lose only its last BRPOP's reply."""
    logs = read_logs("shop-jobs")
    reconnections = len(re.findall("Connected to redis://|dropping stale connection", logs)) - len(SHOP_MACHINES)
    swept = set(ledger.orders) - set(re.findall(r"\[(\w+)\] received", logs))
    print(f"{len(swept)} jobs reached a worker only through the shop's sweep, after {reconnections} reconnections")
    assert len(swept) <= reconnections, swept


def check_telemetry_and_schedule(ledger: PurchaseLedger) -> None:
    for order_id in ledger.orders[0], ledger.orders[-1]:
        shell(f"eventually prints 'shop.*order placed' flotilla logs order_id={order_id}")
    shell("""eventually prints 'job="shop"' flotilla metrics query shop_orders_total""")
    shell("eventually prints ' done' flotilla schedule history shop.sweep")


def main() -> None:
    is_long = sys.argv[1:] == ["--long"]
    # The long form outlasts a registration's TTL, and the time for which Kafka lists a failed broker.
    scenario = ShopScenario(hold_s=15 if is_long else 0)
    scenario.start_clients()
    idle_visitor = Browser(NODES)
    wait_until("a cart", lambda: idle_visitor.post("/cart", "product", "compass"))
    try:
        # The rotations come first, so that every failover uses the new secret and certificates.
        scenario.rotate_secret()
        scenario.renew_certificates()
        scenario.silence_node()
        scenario.kill_node()
        scenario.silence_machine()
        scenario.restart_nodes()
    finally:
        scenario.print_pauses()
    scenario.stop_clients()
    wait_until("the first session", lambda: b"In your cart: compass" in idle_visitor.get("/"))
    check_data(scenario.ledger)
    check_queue(scenario.ledger)
    check_telemetry_and_schedule(scenario.ledger)
    exits = [line for host in SHOP_MACHINES for line in program_exits(host)]
    print(f"{len(exits)} programs exited and were restarted", *exits, sep="\n")
    assert not is_long or len(exits) == scenario.exits_while_cut_off, exits
    longest_s = max(max(row.values()) for row in scenario.pauses_s.values())
    assert not is_long or longest_s <= PAUSE_MAX_S, f"a client paused for {longest_s:.1f} s"


if __name__ == "__main__":
    main()
