"""Users chat and subscribers follow a durable topic while nodes are killed, paused and partitioned. No client sees a gap,
a duplicate or a different order.

python faults.py FLOTILLA

Three nodes on loopback, from port 8640 up. Partitions use iptables, and are skipped without root.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import shutil
import signal
import subprocess
import sys
from functools import partial
from http.client import HTTPException

import websockets
from harness import Cluster, is_ok, request, security

PORTS = {"http": 8640, "peer": 8645, "chat": 8650, "pubsub": 8655}
# The short form has fewer clients. Each sends as much, so the load still lasts through all faults.
PEOPLE, SUBSCRIBERS = (50, 20) if "FLOTILLA_FULL_ROUNDS" in os.environ else (15, 6)
EACH, PUBLISHED = 8, 300
# Only ends a hung test: a busy machine is several times slower than an idle one.
TIMEOUT_S = 600

cluster: Cluster
RETRYABLE_ERRORS = (OSError, EOFError, HTTPException, asyncio.TimeoutError, websockets.WebSocketException, json.JSONDecodeError)


async def inject_faults() -> None:
    """Kills, pauses or partitions each node in turn."""
    await asyncio.sleep(2)
    cluster.nodes[1].stop()
    await asyncio.sleep(3)
    cluster.nodes[1].restart()
    await asyncio.sleep(4)
    cluster.nodes[2].send_signal(signal.SIGSTOP)
    await asyncio.sleep(3)
    cluster.nodes[2].send_signal(signal.SIGCONT)
    await asyncio.sleep(4)
    if os.geteuid() == 0 and shutil.which("iptables"):
        try:
            cut(3, "-A")
            await asyncio.sleep(4)
        finally:
            cut(3, "-D")


def cut(node: int, action: str) -> None:
    """Blocks or unblocks traffic to and from a node's peer port."""
    for side in ("--dport", "--sport"):
        rule = ["INPUT", "-i", "lo", "-p", "tcp", side, str(cluster.port_of("peer", node)), "-j", "DROP"]
        subprocess.run(["iptables", action, *rule], check=True)


def any_node(but: int | None = None) -> int:
    return random.choice([node for node in cluster.ids if node != but])


async def person(name: str) -> list[str]:
    """Sends each of a user's messages once, and returns all of the room's messages in order."""
    seen: list[str] = []
    left = [f"{name} {n}" for n in range(EACH)]
    secret, node = f"secret of {name}", any_node()
    while len(seen) < PEOPLE * EACH:
        node = any_node(node)
        try:
            async with websockets.connect(
                f"{security.scheme('ws')}://{cluster.address('http', node)}/v1/chat/socket", additional_headers=security.bearer(), proxy=None, open_timeout=3, ping_interval=2, ping_timeout=3
            ) as socket:
                await socket.send(json.dumps({"do": "hello", "nick": name, "secret": secret}))
                if "welcome" not in json.loads(await asyncio.wait_for(socket.recv(), 5)):
                    await asyncio.sleep(0.5)
                    continue
                await socket.send(json.dumps({"do": "join", "room": "storm", "after": len(seen)}))
                is_in = False
                while len(seen) < PEOPLE * EACH:
                    message = json.loads(await asyncio.wait_for(socket.recv(), 20))
                    if message.get("kind") == "say":
                        assert message["number"] == len(seen) + 1, f"{name} has {len(seen)} and received {message}"
                        seen.append(message["text"])
                    elif "said" in message and message.get("id") == (left[0] if left else None):
                        left.pop(0)
                        await asyncio.sleep(random.uniform(0.5, 4))
                    elif "joined" in message:
                        is_in = True
                    elif "error" in message:
                        await asyncio.sleep(0.5)
                    else:
                        continue
                    if is_in and left and message.get("kind") != "say":
                        # Resending with the same stamp creates no duplicate.
                        text = left[0]
                        await socket.send(json.dumps({"do": "say", "room": "storm", "text": text, "stamp": text, "id": text}))
        except RETRYABLE_ERRORS:
            await asyncio.sleep(0.3)
    return seen


async def subscriber() -> list[str]:
    """Returns all published messages in order."""
    seen: list[str] = []
    node = any_node()
    while len(seen) < PUBLISHED:
        node = any_node(node)
        try:
            async with websockets.connect(
                f"{security.scheme('ws')}://{cluster.address('http', node)}/v1/pubsub/socket", additional_headers=security.bearer(), proxy=None, open_timeout=3, ping_interval=2, ping_timeout=3
            ) as socket:
                await socket.send(json.dumps({"sub": "storm.log", "from": len(seen) + 1}))
                while len(seen) < PUBLISHED:
                    message = json.loads(await asyncio.wait_for(socket.recv(), 20))
                    if "topic" in message:
                        assert message["number"] == len(seen) + 1, f"{len(seen)} were seen, and then {message}"
                        seen.append(message["data"])
        except RETRYABLE_ERRORS:
            await asyncio.sleep(0.3)
    return seen


async def publish() -> None:
    """Retries each message until a node confirms that it is stored."""
    for n in range(PUBLISHED):
        while True:
            try:
                url, body = cluster.url(f"/v1/pubsub/topics/storm.log?stamp=m{n}", any_node()), f"message {n}".encode()
                status, _ = await asyncio.to_thread(request, "POST", url, body, {"content-type": "text/plain"}, timeout_s=8)
                if status == 200:
                    break
            except RETRYABLE_ERRORS:
                pass
            await asyncio.sleep(0.2)
        await asyncio.sleep(0.05)


def make_topic_durable() -> None:
    path = "/v1/pubsub/settings/storm.log"
    put = partial(request, "PUT", cluster.url(path), b"{}", {"content-type": "application/json"})
    cluster.wait_until("the topic is durable", lambda: put()[0] == 204)
    # Settings reach the nodes at different times.
    cluster.wait_until("all nodes know it", lambda: all(is_ok(cluster.url(path, node)) for node in cluster.ids))


async def main() -> None:
    clients = [person(f"p{n}") for n in range(PEOPLE)] + [subscriber() for _ in range(SUBSCRIBERS)]
    done = await asyncio.wait_for(asyncio.gather(inject_faults(), publish(), *clients), TIMEOUT_S)
    people, subscribers = done[2 : 2 + PEOPLE], done[2 + PEOPLE :]
    assert len(set(people[0])) == PEOPLE * EACH, "something was said twice"
    assert all(each == people[0] for each in people), "people have seen different things"
    assert all(each == [f"message {n}" for n in range(PUBLISHED)] for each in subscribers), "subscribers have missed something"
    print(f"storm: {PEOPLE} people have seen the same {len(people[0])} messages, {SUBSCRIBERS} subscribers all {PUBLISHED}")


with Cluster(sys.argv[1], PORTS) as cluster:
    cluster.start_test_nodes()
    cluster.log_in("chat", "pubsub")
    make_topic_durable()
    asyncio.run(main())
