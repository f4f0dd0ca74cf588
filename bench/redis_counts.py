#!/usr/bin/env python3
"""Three nodes of flotilla beside one Redis that syncs each write: commands with a count, in turns.

    apt-get install redis-server     # on Debian
    bench/redis_counts.py target/dist/flotilla            # LPOP and RPOP of 10,000 items from 100,000
    bench/redis_counts.py target/dist/flotilla --all      # every such command, at n and 10 n

The time runs from sending a command to having parsed its reply. A commit is a plain SET at the same node. The first form exits with
1 if a pop takes longer than twice Redis' time plus one commit. Everything listens on loopback, and is ended at the end.
"""

from __future__ import annotations

import argparse
import shlex
import socket
import sys
import time
from collections.abc import Iterable
from pathlib import Path

from comparison.records import emit, exit_code
from comparison.rounds import medians
from comparison.redis_peer import REDIS, SYNC_EACH_WRITE, leader_port, running

# A key's letter says which collection it holds. Each has 10 n items, and the last three commands take 10 n keys.
COMMANDS = """
LPOP l {n}; RPOP l {n}; LMPOP 1 l RIGHT COUNT {n}; BLMPOP 1 1 l LEFT COUNT {n}; LRANGE l -{n} -1; LTRIM l {n} -1; LTRIM l 0 -{n};
LREM l 1 m{n:07}; LPOS l m{n:07}; SORT l BY nosort LIMIT 0 {n}; SPOP s {n}; SRANDMEMBER s {n}; SSCAN s 0 COUNT {n}; SREM s {members};
SMISMEMBER s {members}; HRANDFIELD h {n}; HSCAN h 0 COUNT {n}; HMGET h {members}; HDEL h {members}; ZPOPMIN z {n}; ZPOPMAX z {n};
ZMPOP 1 z MAX COUNT {n}; ZRANDMEMBER z {n}; ZRANGE z -{n} -1; ZRANGE z +inf -inf BYSCORE REV LIMIT 0 {n}; ZREMRANGEBYRANK z 0 {n};
ZREMRANGEBYSCORE z 0 {n}; ZREM z {members}; ZMSCORE z {members}; XRANGE x - + COUNT {n}; XREVRANGE x + - COUNT {n};
XREAD COUNT {n} STREAMS x 0; XREADGROUP GROUP g c COUNT {n} STREAMS x >; XPENDING x g - + {n}; XAUTOCLAIM x g d 0 0 COUNT {n};
XACK x g {ids}; XDEL x {ids}; XTRIM x MINID {twice}; EVAL "for i=1,{n} do redis.call('rpop',KEYS[1]) end" 1 l;
MSET {pairs}; MGET {keys}; DEL {keys}
"""


class Connection:
    """A client that does no more than parse replies."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb", 1 << 20)

    def read(self) -> object:
        """The next reply."""
        line = self.replies.readline()
        if line[:1] == b"$":
            return self.replies.read(int(line[1:]) + 2)[:-2] if line[1:2] != b"-" else None
        if line[:1] == b"*":
            return [self.read() for _ in range(int(line[1:]))]
        if line[:1] in (b"-", b""):
            sys.exit(f"a command failed: {line!r}")
        return line

    def time_ms(self, commands: Iterable[list[str]]) -> float:
        """Pipelines commands and reads their replies."""
        encoded = [f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words) for words in commands]
        request = "".join(encoded).encode()
        begun = time.perf_counter()
        self.socket.sendall(request)
        for _ in encoded:
            self.read()
        return (time.perf_counter() - begun) * 1e3

    def fill(self, key: str, size: int) -> None:
        """Adds the members up to `size` to a collection; a list gets as many more."""
        for first in range(0, size, 1_000):
            numbers = range(first, min(first + 1_000, size))
            if key[0] == "x":
                self.time_ms(["XADD", key, f"{n + 1}-0", "f", "v"] for n in numbers)
                continue
            command, item = {"l": ("RPUSH", "m{:07}"), "s": ("SADD", "m{:07}"), "h": ("HSET", "m{:07} v"), "z": ("ZADD", "{0} m{0:07}")}[key[0]]
            self.time_ms([[command, key, *" ".join(item.format(n) for n in numbers).split()]])
        if key[0] == "x":
            self.time_ms([["XGROUP", "CREATE", key, "g", "0"]])


def compare_pops(ours: Connection, theirs: Connection, rounds: int) -> bool:
    """Whether both pops meet the target."""
    is_met = True
    for connection in (ours, theirs):
        connection.fill("l", 100_000)
    for command in ("LPOP", "RPOP"):
        readings = []
        for _ in range(rounds):
            pop = [[command, "l", "10000"]]
            readings.append((ours.time_ms(pop), theirs.time_ms(pop), ours.time_ms([["SET", "commit", "v"]])))
            for connection in (ours, theirs):
                connection.fill("l", 10_000)
        for own, other, _ in readings:
            emit(command=command, server="flotilla", ms=own)
            emit(command=command, server="Redis", ms=other)
        own, other, commit = medians(readings)
        target = 2 * other + commit
        print(f"{command} 10,000 of 100,000: flotilla {own:.1f} ms, Redis {other:.1f} ms, a commit {commit:.1f} ms, target {target:.1f} ms")
        is_met &= own <= target
    return is_met


def compare_all(ours: Connection, theirs: Connection, count: int) -> None:
    """Each command once for `count` items and for ten times as many, of collections that grow likewise."""
    templates = [template.strip() for template in COMMANDS.split(";")]
    readings: dict[str, list[float]] = {template: [] for template in templates}
    for n in (count, 10 * count):
        members, ids = " ".join(f"m{i:07}" for i in range(n)), " ".join(f"{i + 1}-0" for i in range(n))
        keys = " ".join(f"key:{i}" for i in range(10 * n))
        pairs = keys.replace(" ", " value ") + " value"
        for connection in (ours, theirs):
            connection.time_ms([["DEL", *"lshzx"]])
            for key in "lshzx":
                connection.fill(key, 10 * n)
        for template in templates:
            words = shlex.split(template.format(n=n, twice=2 * n, members=members, ids=ids, keys=keys, pairs=pairs))
            readings[template] += [connection.time_ms([words]) for connection in (ours, theirs)]
    print(f"{'ms for flotilla, Redis':48}{count:>18,}{10 * count:>18,}")
    for template, row in readings.items():
        print(f"{template[:47]:48}" + "".join(f"{ms:9.1f}" for ms in row))


def main() -> None:
    """Starts both and compares them."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("flotilla", type=Path)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--all", action="store_true")
    parser.add_argument("--count", type=int, default=1_000, help="the smaller count of --all")
    parser.add_argument("--dir", type=Path, help="the disk that is measured")
    arguments = parser.parse_args()
    with running(arguments.flotilla, arguments.dir, *SYNC_EACH_WRITE) as (cluster, _):
        ours, theirs = Connection(leader_port(cluster)), Connection(REDIS)
        if arguments.all:
            compare_all(ours, theirs, arguments.count)
        else:
            sys.exit(exit_code(compare_pops(ours, theirs, arguments.rounds)))


if __name__ == "__main__":
    main()
