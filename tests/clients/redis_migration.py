"""Values of every type and encoding move from a real server to flotilla and back: by DUMP and RESTORE, and by `flotilla redis import`.

python redis_migration.py BINARY PORT SERVER

SERVER is the program of Redis 5 or later, or of Valkey. The test uses databases 12 and 13 at flotilla's PORT.
"""

import json
import os
import random
import socket
import subprocess
import sys

import redis
from harness import Sandbox

PASSWORD = "the source's password"
DAY_MS = 86_400_000
NUMBERS = [0, 12, 127, 128, -1, -4096, 4095, -32768, 2**23 - 1, -(2**31), 2**63 - 1]


def supports(server, command):
    return command in server.command()


def fill(source):
    noise = random.Random(1).randbytes
    texts = [b"", b"007", b"\xff\0", noise(64), noise(300), noise(5_000), noise(16_379), b"ab" * 9_000]
    for index, value in enumerate(NUMBERS + texts):
        source.set(b"string\xff%d" % index, value, px=DAY_MS if index % 2 else None)
    # The last size is imported in steps.
    for size, items in {
        "numbers": NUMBERS,
        "small": texts[:3],
        "long": texts,
        "large": [noise(80) for _ in range(1_100)],
    }.items():
        source.rpush(f"list {size}", *items)
        source.sadd(f"set {size}", *items)
        source.hset(f"hash {size}", mapping=dict(zip(items, reversed(items), strict=True)))
        source.zadd(f"zset {size}", {item: index / 7 or "-inf" for index, item in enumerate(items)})
        source.pexpire(f"list {size}", DAY_MS)
        fill_stream(source, f"stream {size}", (items * 2)[:900])
    source.xadd("stream empty", {"a": 1}, id="7-7", maxlen=0, approximate=False)
    # Versions of Redis differ in how a listpack states the size of this element.
    source.rpush("list boundary", noise(16_378), "next")
    source.pfadd("visitors", *range(5_000))
    if supports(source, "hpexpire"):
        for size, value in {"small": b"1", "long": noise(300)}.items():
            source.hset(f"expiring {size}", mapping={"a": value, "b": 2, "c": 3})
            source.hpexpire(f"expiring {size}", DAY_MS, "a")
            source.hpexpire(f"expiring {size}", 2 * DAY_MS, "c")


def fill_stream(source, key, items):
    """Of the pending entries, one is trimmed and one deleted."""
    ids = [
        source.xadd(key, {f"field{index % 2}": item}, id=f"{index}-{1_000 - index}") for index, item in enumerate(items)
    ]
    source.xgroup_create(key, "idle", "$")
    source.xgroup_create(key, "workers", "0")
    source.xreadgroup("workers", "ann", {key: ">"}, count=4)
    source.xclaim(key, "workers", "bob", 0, [ids[3]], idle=DAY_MS)
    source.xtrim(key, len(ids) - 1, approximate=False)
    source.xdel(key, ids[2])


def read_stream(server, key):
    groups = []
    for group in server.xinfo_groups(key):
        pending = server.xpending_range(key, group["name"], "-", "+", 100)
        pending = [{**entry, "time_since_delivered": days(entry["time_since_delivered"])} for entry in pending]
        groups.append((group["name"], group["last-delivered-id"], group["consumers"], pending))
    return server.xrange(key), server.xinfo_stream(key)["last-generated-id"], groups


def days(ms):
    return round(ms / DAY_MS)


def read(server, key):
    readers = {
        b"string": server.get,
        b"list": lambda key: server.lrange(key, 0, -1),
        b"set": server.smembers,
        b"hash": server.hgetall,
        b"zset": lambda key: server.zrange(key, 0, -1, withscores=True),
        b"stream": lambda key: read_stream(server, key),
    }
    field_ttls = server.hpttl(key, "a", "b", "c") if key.startswith(b"expiring") else []
    return readers[server.type(key)](key), [days(ms) for ms in [server.pttl(key), *field_ttls]]


def check_import(run_import, source, target, values):
    report = json.loads(run_import("--output", "json").stdout)
    assert report == {"keys": len(values), "libraries": 0, "refused": 0, "source_changed": False}, report
    for key, value in values.items():
        assert read(target, key) == value, key
    assert (target.pfadd("visitors", *range(5_000)), target.pfcount("visitors")) == (0, source.pfcount("visitors"))
    assert "database 12 has keys" in run_import(status=1).stderr

    source.sadd("odd set", *range(1_500), os.urandom(600_000))
    source.setrange("odd string", 30 << 20, "x")
    source.rpush("odd list", "new")
    target.set("odd list", "old")
    errors = run_import("--replace", "--match", "odd *", status=1).stderr
    assert "key odd set of database 12" in errors and "key odd string of database 12" in errors, errors
    assert (target.keys("odd *"), target.lrange("odd list", 0, -1)) == ([b"odd list"], [b"new"])

    if supports(source, "fcall"):
        source.function_load("#!lua name=imported\nredis.register_function('imported', function() return 7 end)")
        run_import("--db", "13")
        assert target.fcall("imported", 0) == 7
        target.function_delete("imported")


def check_way_back(source, target, values):
    info = source.info()
    has_new_streams = supports(source, "fcall")
    if has_new_streams:
        source.config_set("sanitize-dump-payload", "yes")
    for key, value in values.items():
        is_too_new = (key.startswith(b"stream") and not has_new_streams) or (
            key.startswith(b"expiring") and "valkey_version" in info
        )
        for server in [target] if is_too_new else [source, target]:
            server.restore(key, max(target.pttl(key), 0), target.dump(key), replace=True)
            assert read(server, key) == value, (server, key)


def main(binary, port, program):
    with Sandbox() as sandbox:
        path = f"{sandbox.folder}/redis.sock"
        sandbox.start(program, "--port", "0", "--unixsocket", path, "--save", "", "--requirepass", PASSWORD)
        sandbox.wait_until("the source listens", lambda: socket.socket(socket.AF_UNIX).connect_ex(path) == 0)
        source, target = redis.Redis(unix_socket_path=path, db=12, password=PASSWORD), redis.Redis(port=port, db=12)
        for db in [12, 13]:
            redis.Redis(port=port, db=db).flushdb()

        def run_import(*options, status=0):
            command = [binary, "redis", "import", f"unix://{path}", "--to", f"redis://127.0.0.1:{port}", *options]
            ran = subprocess.run(
                command, env={**os.environ, "REDISCLI_AUTH": PASSWORD}, capture_output=True, text=True, check=False
            )
            assert ran.returncode == status, ran
            return ran

        fill(source)
        values = {key: read(source, key) for key in source.scan_iter()}
        check_import(run_import, source, target, values)
        check_way_back(source, target, values)
        target.flushdb()
    print(f"redis: {len(values)} keys moved from {program} and back")


main(sys.argv[1], int(sys.argv[2]), sys.argv[3])
