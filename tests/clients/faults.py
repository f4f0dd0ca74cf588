"""Fifty users chat and twenty subscribers follow a durable topic while nodes are killed, paused and partitioned. No client sees a gap,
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
import tempfile
from pathlib import Path

import websockets

HTTP, PEERS, CHAT, TOPICS = 8640, 8645, 8650, 8655
NODES = 3
PEOPLE, EACH = 50, 8
SUBSCRIBERS, PUBLISHED = 20, 300
# Only ends a hung test: a busy machine is several times slower than an idle one.
TIMEOUT_S = 600

binary = sys.argv[1]
RETRYABLE_ERRORS = (OSError, EOFError, asyncio.TimeoutError, websockets.WebSocketException, json.JSONDecodeError)


class Cluster:
    """Three nodes and their fault injection."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: list[subprocess.Popen[bytes]] = [self.start(n) for n in range(NODES)]

    def start(self, n: int) -> subprocess.Popen[bytes]:
        members = ",".join(f"{n + 1}=127.0.0.1:{PEERS + n}/127.0.0.1:{HTTP + n}" for n in range(NODES))
        settings = [f"services.chat.listen=127.0.0.1:{CHAT + n}", f"services.pubsub.listen=127.0.0.1:{TOPICS + n}"]
        settings += ["services.chat.enabled=true", "services.pubsub.enabled=true", "worker_threads=2"]
        command = [binary, "server", "--node", str(n + 1), "--data", str(self.folder / f"n{n}"), "--members", members]
        command += ["--peer-listen", f"127.0.0.1:{PEERS + n}", "--http-listen", f"127.0.0.1:{HTTP + n}", "--log", "warn"]
        for setting in settings:
            command += ["--set", setting]
        with (self.folder / f"n{n}.log").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    async def inject_faults(self) -> None:
        """Kills, pauses or partitions each node in turn."""
        await asyncio.sleep(2)
        self.nodes[0].kill()
        self.nodes[0].wait()
        await asyncio.sleep(3)
        self.nodes[0] = self.start(0)
        await asyncio.sleep(4)
        self.nodes[1].send_signal(signal.SIGSTOP)
        await asyncio.sleep(3)
        self.nodes[1].send_signal(signal.SIGCONT)
        await asyncio.sleep(4)
        if os.geteuid() == 0 and shutil.which("iptables"):
            try:
                self.cut(2, "-A")
                await asyncio.sleep(4)
            finally:
                self.cut(2, "-D")

    @staticmethod
    def cut(n: int, action: str) -> None:
        """Blocks or unblocks traffic to and from a node's peer port."""
        for side in ("--dport", "--sport"):
            rule = ["INPUT", "-i", "lo", "-p", "tcp", side, str(PEERS + n), "-j", "DROP"]
            subprocess.run(["iptables", action, *rule], check=True)

    def end(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()


def any_node(but: int | None = None) -> int:
    return random.choice([n for n in range(NODES) if n != but])


async def person(name: str) -> list[str]:
    """Sends each of a user's messages once, and returns all of the room's messages in order."""
    seen: list[str] = []
    left = [f"{name} {n}" for n in range(EACH)]
    secret, node = f"secret of {name}", any_node()
    while len(seen) < PEOPLE * EACH:
        node = any_node(node)
        try:
            async with websockets.connect(
                f"ws://127.0.0.1:{HTTP + node}/v1/chat/socket", proxy=None, open_timeout=3, ping_interval=2, ping_timeout=3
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
                f"ws://127.0.0.1:{HTTP + node}/v1/pubsub/socket", proxy=None, open_timeout=3, ping_interval=2, ping_timeout=3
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
                status = await post(any_node(), f"/v1/pubsub/topics/storm.log?stamp=m{n}", f"message {n}")
                if status == 200:
                    break
            except RETRYABLE_ERRORS:
                pass
            await asyncio.sleep(0.2)
        await asyncio.sleep(0.05)


async def post(node: int, path: str, body: str, method: str = "POST", kind: str = "text/plain") -> int:
    """Returns the response's status."""
    reader, writer = await asyncio.wait_for(asyncio.open_connection("127.0.0.1", HTTP + node), 3)
    try:
        writer.write(
            f"{method} {path} HTTP/1.1\r\nhost: 127.0.0.1:{HTTP + node}\r\ncontent-type: {kind}\r\n"
            f"content-length: {len(body)}\r\nconnection: close\r\n\r\n{body}".encode()
        )
        return int((await asyncio.wait_for(reader.readline(), 8)).split()[1])
    except (IndexError, ValueError) as error:
        raise EOFError from error
    finally:
        writer.close()


async def get(node: int, path: str) -> str:
    """Returns the raw response."""
    reader, writer = await asyncio.open_connection("127.0.0.1", HTTP + node)
    try:
        writer.write(f"GET {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\n\r\n".encode())
        return (await asyncio.wait_for(reader.read(), 8)).decode()
    finally:
        writer.close()


async def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        cluster = Cluster(Path(name))
        try:
            while True:
                assert all(node.poll() is None for node in cluster.nodes), (Path(name) / "n0.log").read_text()
                try:
                    # Two nodes can serve the write before the third listens.
                    for n in range(NODES):
                        await get(n, "/healthz")
                    setting = post(0, "/v1/pubsub/settings/storm.log", "{}", "PUT", "application/json")
                    if await setting == 204:
                        break
                except RETRYABLE_ERRORS:
                    pass
                await asyncio.sleep(0.3)
            for n in range(NODES):
                # Settings reach the nodes at different times.
                while "200 OK" not in await get(n, "/v1/pubsub/settings/storm.log"):
                    await asyncio.sleep(0.1)
            clients = [person(f"p{n}") for n in range(PEOPLE)] + [subscriber() for _ in range(SUBSCRIBERS)]
            done = await asyncio.wait_for(asyncio.gather(cluster.inject_faults(), publish(), *clients), TIMEOUT_S)
        finally:
            cluster.end()
    people, subscribers = done[2 : 2 + PEOPLE], done[2 + PEOPLE :]
    assert len(set(people[0])) == PEOPLE * EACH, "something was said twice"
    assert all(each == people[0] for each in people), "people have seen different things"
    assert all(each == [f"message {n}" for n in range(PUBLISHED)] for each in subscribers), "subscribers have missed something"
    print(f"storm: {PEOPLE} people have seen the same {len(people[0])} messages, {SUBSCRIBERS} subscribers all {PUBLISHED}")


asyncio.run(main())
