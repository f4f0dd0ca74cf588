"""Redis commands: one at a time, on many connections, and in pipelines."""

from __future__ import annotations

from collections.abc import Callable

from harness import security

from .clients import SecureClient
from .cluster import Rounds, TrainingCluster

Command = tuple[str | bytes, ...]


class RedisClient(SecureClient):
    def __init__(self, port: int) -> None:
        super().__init__(port)
        if token := security.token():
            self.send([("AUTH", token)])
            self.skip_reply()

    def send(self, commands: list[Command]) -> None:
        pieces = []
        for command in commands:
            words = [word.encode() if isinstance(word, str) else word for word in command]
            pieces += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)]
        self.socket.sendall(b"".join(pieces))

    def skip_reply(self) -> None:
        line = self.reader.readline()
        if line.startswith(b"*"):
            for _ in range(int(line[1:])):
                self.skip_reply()
        elif line.startswith(b"$"):
            if (length := int(line[1:])) >= 0:
                self.read(length + 2)
        elif not line.startswith((b"+", b":")):
            raise OSError(f"the Redis port answered {line!r}")


def mixed_commands(cluster: TrainingCluster) -> Rounds:
    clients, key, value, dice = cluster.connect(RedisClient, "redis", 36), cluster.key, cluster.value, cluster.dice

    def container(kind: str) -> str:
        """Sometimes all clients change the same one."""
        return f"{kind}:{dice.randrange(containers)}"

    def run(active: list[RedisClient], depth: int, kinds: list[Callable[[], Command]]) -> None:
        for client in active:
            client.send([dice.choice(kinds)() for _ in range(depth)])
        for client in active:
            for _ in range(depth):
                client.skip_reply()

    frequent: list[Callable[[], Command]] = [
        lambda: ("SET", key(), value()),
        lambda: ("GET", key()),
        lambda: ("INCR", container("counter")),
        lambda: ("LPUSH", container("list"), value(45)),
        lambda: ("HSET", container("hash"), f"field{dice.randrange(40)}", value(30)),
    ]
    rare: list[Callable[[], Command]] = [
        lambda: ("SET", key(), value(), "EX", "20"),
        lambda: ("MGET", key(), key(), key()),
        lambda: ("DEL", key()),
        lambda: ("RPOP", container("list")),
        lambda: ("LRANGE", container("list"), "0", "9"),
        lambda: ("HGET", container("hash"), "field7"),
        lambda: ("HGETALL", container("hash")),
        lambda: ("SADD", container("set"), key()),
        lambda: ("ZADD", container("ranking"), str(dice.randrange(1000)), key()),
        lambda: ("PUBLISH", "news", value()),
    ]
    while True:
        containers = dice.choice([1, 700, 700])
        for kind in frequent:
            for _ in range(4):
                run(clients, 1, [kind])
                run([dice.choice(clients)], 1, [kind])
            run(dice.sample(clients, 6), 24, [kind])
        run(clients, 1, rare)
        run(dice.sample(clients, 6), 10, frequent + rare)
        yield
