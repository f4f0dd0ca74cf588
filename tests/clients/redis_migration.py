"""Values of every type and encoding move from a real server to flotilla and back: by DUMP and RESTORE, and by `flotilla redis import`.

python redis_migration.py BINARY PORT SERVER

SERVER is the program of Redis 5 or later, or of Valkey. The test uses databases 12 and 13 at flotilla's PORT. For
TLS and failures it starts a node of its own.
"""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import Future
from contextlib import suppress

import redis
from harness import TIMEOUT_S, Cluster, Sandbox, free_port, is_listening, security, wait_for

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
    assert target.hkeys("hash numbers") == source.hkeys("hash numbers"), "a small hash keeps its order"
    assert (target.pfadd("visitors", *range(5_000)), target.pfcount("visitors")) == (0, source.pfcount("visitors"))
    # Both sides have stored the count in the value.
    values[b"visitors"] = read(source, b"visitors")
    assert "database 12 has keys" in run_import(status=1).stderr

    # The target refuses the group's name, after it has taken the entry.
    for key in ["odd stream", "odd new stream"]:
        source.xadd(key, {"field": os.urandom(70_000)})
        source.xgroup_create(key, "g" * 5_000)
    source.setrange("odd string", 30 << 20, "x")
    source.rpush("odd list", os.urandom(70_000))
    # Too large for RESTORE.
    source.rpush("odd long list", *(os.urandom(1 << 20) for _ in range(17)))
    kept, replaced = [b"odd stream", b"odd string"], [b"odd list", b"odd long list"]
    target.mset(dict.fromkeys(kept + replaced, "old"))
    errors = run_import("--replace", "--match", "odd *", status=1).stderr
    assert all(f"key odd {name} of database 12" in errors for name in ["stream", "new stream", "string"]), errors
    assert target.mget(kept) == [b"old", b"old"]
    assert all(read(target, key) == read(source, key) for key in replaced)
    assert set(target.keys()) == {*values, *kept, *replaced}

    if supports(source, "fcall"):
        source.function_load("#!lua name=imported\nredis.register_function('imported', function() return 7 end)")
        run_import("--db", "13")
        assert "function libraries: 1, refused: 0" in run_import("--db", "13").stdout, "an equal library is no conflict"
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


def relay(port, after_bytes, interrupt):
    """Returns a port that leads to `port`. Once `after_bytes` have passed in one direction, it holds them for `interrupt`."""
    listener, pending = socket.create_server(("127.0.0.1", 0)), [interrupt]

    def copy(sender, receiver):
        passed = 0
        with suppress(OSError):
            while data := sender.recv(4_096):
                passed += len(data)
                if passed > after_bytes and pending:
                    pending.pop()()
                receiver.sendall(data)
        with suppress(OSError):
            receiver.shutdown(socket.SHUT_RDWR)

    def accept():
        while True:
            caller = listener.accept()[0]
            try:
                called = socket.create_connection(("127.0.0.1", port))
            except OSError:
                caller.close()
                continue
            for ends in [(caller, called), (called, caller)]:
                threading.Thread(target=copy, args=ends, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener.getsockname()[1]


def check_tls_and_failures(binary, program):
    with Cluster(binary, {name: free_port() for name in ["http", "peer", "redis"]}, size=1) as cluster:
        cluster.start_test_nodes(always_secure=True)
        cluster.log_in("redis")
        folder = security.certificates(cluster.binary)
        authority, certificate, key = (f"{folder}/{name}.pem" for name in ["authority", "node", "node-key"])
        source_port, target_port = free_port(), cluster.port_of("redis")
        tls = ["--tls-port", str(source_port), "--tls-cert-file", certificate, "--tls-key-file", key]
        server = cluster.start(program, "--port", "0", *tls, "--tls-auth-clients", "no", "--save", "")
        cluster.wait_until("both sides listen", lambda: is_listening(source_port) and is_listening(target_port))
        source = redis.Redis("127.0.0.1", source_port, ssl=True, ssl_ca_certs=authority)
        target = redis.Redis("127.0.0.1", target_port, **security.redis_py())
        # Only its flags tell the command whom to trust.
        environment = {"FLOTILLA_TOKEN": security.token()}
        both_flags = ("--source-ca-file", "--ca-file")

        def import_command(pattern, ports, trusted):
            urls = [f"rediss://127.0.0.1:{port}" for port in ports]
            command = [binary, "redis", "import", urls[0], "--to", urls[1], "--replace", "--match", pattern]
            command += ["--timeout", f"{TIMEOUT_S}s"]
            return command + [word for flag in trusted for word in (flag, authority)]

        def run_import(pattern, ports=(source_port, target_port), trusted=both_flags, status=0):
            ran = subprocess.run(
                import_command(pattern, ports, trusted), env=environment, capture_output=True, text=True, check=False
            )
            assert ran.returncode == status, ran
            return ran

        def assert_copied(pattern):
            for name in source.keys(pattern):
                assert read(target, name) == read(source, name), name

        for flag, side in {"--ca-file": "source", "--source-ca-file": "target"}.items():
            errors = run_import("*", trusted=[flag], status=1).stderr
            assert f"the {side} at" in errors and "certificate" in errors, errors

        # The node dies among the steps of one key, and within a pipeline of many.
        items = [random.randbytes(10_000) for _ in range(60)]
        source.rpush("large", *items)
        source.mset({f"small {index}": item for index, item in enumerate(items)})
        for pattern in ["large", "small *"]:
            first_pid = cluster.nodes[1].pid
            run_import(pattern, (source_port, relay(target_port, 400_000, cluster.nodes[1].restart)))
            assert cluster.nodes[1].pid != first_pid
            assert_copied(pattern)

        # The command dies within the last bytes that it writes of a value that is too large for RESTORE.
        source.rpush("long", *(random.randbytes(1 << 20) for _ in range(17)))
        target.set("long", "old")
        names, killed = set(target.keys()), Future()
        port = relay(target_port, 17 << 20, lambda: killed.result().kill())
        killed.set_result(subprocess.Popen(import_command("long", (source_port, port), both_flags)))
        assert killed.result().wait() == -signal.SIGKILL
        assert (target.get("long"), set(target.keys())) == (b"old", names)

        plain = [
            binary,
            "redis",
            "import",
            f"redis://127.0.0.1:{source_port}",
            "--to",
            f"redis://127.0.0.1:{target_port}",
        ]
        errors = subprocess.run(plain, env=environment, capture_output=True, text=True, check=False).stderr
        assert "the source at" in errors and "use rediss://" in errors, errors

        def outlive_key():
            wait_for("the key expires", lambda: not source.exists("brief"))

        source.rpush("brief", *items * 2)
        source.pexpire("brief", 1_500)
        run_import("brief", (source_port, relay(target_port, 400_000, outlive_key)))
        wait_for("the copy expires", lambda: not target.exists("brief"))

        cluster.command("space", "set", "redis", "--bytes-max", "1MiB")
        target.flushdb()
        target.config_set("maxmemory-policy", "allkeys-lru")
        source.mset({f"cached {index}": random.randbytes(50_000) for index in range(100)})
        wait_for("a warning of evicted keys", lambda: "has evicted keys" in run_import("cached *").stderr)

        # More than the sockets' buffers hold.
        source.set("huge", random.randbytes(32 << 20))
        errors = run_import("huge", (relay(source_port, 100_000, server.stop), target_port), status=1).stderr
        assert "the source at" in errors and "repeat it with --replace" in errors, errors


def main(binary, port, program):
    with Sandbox() as sandbox:
        path = f"{sandbox.folder}/redis.sock"
        sandbox.start(program, "--port", "0", "--unixsocket", path, "--save", "", "--requirepass", PASSWORD)
        sandbox.wait_until("the source listens", lambda: socket.socket(socket.AF_UNIX).connect_ex(path) == 0)
        source, target = (
            redis.Redis(unix_socket_path=path, db=12, password=PASSWORD),
            redis.Redis(port=port, db=12, **security.redis_py()),
        )
        for db in [12, 13]:
            redis.Redis(port=port, db=db, **security.redis_py()).flushdb()

        def run_import(*options, status=0):
            command = [
                binary,
                "redis",
                "import",
                f"unix://{path}",
                "--to",
                f"{security.scheme('redis')}://127.0.0.1:{port}",
                *options,
            ]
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
    check_tls_and_failures(binary, program)
    print(f"redis: {len(values)} keys moved from {program} and back")


main(sys.argv[1], int(sys.argv[2]), sys.argv[3])
