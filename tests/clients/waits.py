"""Redis cases that client suites miss: blocking commands that time out as an item arrives or outlast a key of the wrong type,
and aborted transactions.

python waits.py PORT
"""

from __future__ import annotations

import sys
import threading
import time

import redis
from harness import security, wait_for

port = int(sys.argv[1])


def caller() -> redis.Redis:
    return redis.Redis(port=port, db=8, decode_responses=True, **security.redis_py())


def connect() -> redis.Connection:
    return redis.ConnectionPool.from_url(security.redis_url(port, 8), decode_responses=True, socket_timeout=120).make_connection()


def pops_lose_nothing() -> None:
    """Items arrive just as blocking pops time out: each is either delivered or still stored."""
    one, other = caller(), caller()
    taken: list[str] = []
    for n in range(60):
        pushing = threading.Timer(0.01 + n % 20 / 2_000, lambda n=n: other.rpush("items", n))
        pushing.start()
        found = one.blpop("items", timeout=0.015)
        taken += [found[1]] if found else []
        pushing.join()
    left = one.lrange("items", 0, -1)
    assert taken + left == [str(n) for n in range(60)], (taken, left)
    one.rpush("items", "there")
    assert one.blpop("items", timeout=0.001), "what is there is given however short the wait"


def readers_do_not_queue() -> None:
    """A reader that blocks for new entries does not delay readers of existing ones."""
    one, other = caller(), caller()
    one.xadd("log", {"n": 1})
    waiting = threading.Thread(target=lambda: one.xread({"log": "$"}, block=0), daemon=True)
    waiting.start()
    time.sleep(0.3)
    assert len(other.xread({"log": "0"}, block=5_000)) == 1
    other.xadd("log", {"n": 2})
    waiting.join()


def idle_consumers_are_idle() -> None:
    """The server records an idle consumer once, not repeatedly."""
    one, other = caller(), caller()
    other.xgroup_create("log", "group", id="$")
    waiting = threading.Thread(target=lambda: one.xreadgroup("group", "one", {"log": ">"}, block=0), daemon=True)
    waiting.start()
    wait_for("the consumer", lambda: other.xinfo_consumers("log", "group"))
    time.sleep(2.5)
    (consumer,) = other.xinfo_consumers("log", "group")
    assert consumer["idle"] >= 1_000, consumer
    other.xadd("log", {"n": 3})
    waiting.join()


def block(command: str) -> redis.Connection:
    """Sends a command that blocks, and returns its connection once the server lists it as blocked."""
    connection, observer = connect(), caller()
    connection.send_command("CLIENT ID")
    client_id = str(connection.read_response())
    connection.send_command(*command.split())
    while observer.client_list(client_id=[client_id])[0]["flags"] != "b":
        assert not connection.can_read(0.01), (command, connection.read_response())
    return connection


def fails(connection: redis.Connection, code: str) -> bool:
    try:
        connection.read_response()
    except redis.ResponseError as error:
        return str(error).startswith(code)
    return False


def wrong_types_do_not_end_a_wait() -> None:
    """A blocked client passes over a key that has become a string, and is served by its other key, or by that key later."""
    other = caller()
    for command, fill in [
        ("BLPOP a b 0", "RPUSH b item"),
        ("BRPOP a b 0", "RPUSH b item"),
        ("BLMPOP 0 2 a b LEFT COUNT 2", "RPUSH b item"),
        ("BZPOPMIN a b 0", "ZADD b 1 item"),
        ("BZPOPMAX a b 0", "ZADD b 1 item"),
        ("BZMPOP 0 2 a b MIN", "ZADD b 1 item"),
        ("XREAD COUNT 1 BLOCK 0 STREAMS a b 9-9 $", "XADD b 1-1 item 1"),
        ("BLPOP a 0", "RPUSH a item"),
        ("BLMOVE a b LEFT LEFT 0", "RPUSH a item"),
        ("BRPOPLPUSH a b 0", "RPUSH a item"),
    ]:
        other.delete("a", "b")
        # The second one queues behind the first.
        waiters = [block(command), block(command)]
        other.set("a", "text")
        if fill.split()[1] == "a":
            assert not waiters[0].can_read(0.2), command
            late = connect()
            late.send_command(*command.split())
            assert fails(late, "WRONGTYPE"), f"{command} is refused when it arrives, also behind others"
            other.delete("a")
        other.execute_command(*fill.split())
        if not command.startswith("XREAD"):
            # A sorted set holds the item only once, so the first must have left before it is added again.
            while other.exists(fill.split()[1]):
                time.sleep(0.01)
            other.execute_command(*fill.split())
        assert all("item" in repr(waiter.read_response()) for waiter in waiters), command

    other.delete("a", "b")
    mover = block("BLMOVE a b LEFT LEFT 0")
    other.set("b", "text")
    other.rpush("a", "item")
    assert fails(mover, "WRONGTYPE") and other.lrange("a", 0, -1) == ["item"], "a wrong destination ends the wait"


def waiters_are_served_in_order() -> None:
    """The client that has waited longest gets the next item, whichever other keys it waits for."""
    other = caller()
    other.xgroup_create("jobs", "workers", mkstream=True)
    for commands, fill in [
        (["BRPOP high low 0", "BRPOP low 0", "BLMPOP 0 2 low high LEFT"], "LPUSH low"),
        ([f"XREADGROUP GROUP workers {name} BLOCK 0 STREAMS jobs >" for name in "abc"], "XADD jobs * job"),
    ]:
        for number, waiter in enumerate([block(command) for command in commands * 2]):
            other.execute_command(*fill.split(), f"item-{number}")
            assert f"item-{number}" in repr(waiter.read_response()), fill


def transactions_called_off() -> None:
    """If a watched key has changed, no command of a transaction runs; otherwise all run in order."""
    one, other = caller(), caller()
    one.set("watched", 1)
    with one.pipeline() as pipeline:
        pipeline.watch("watched")
        other.set("watched", 2)
        pipeline.multi()
        pipeline.flushdb()
        pipeline.set("new", 1)
        try:
            pipeline.execute()
        except redis.WatchError:
            pass
        else:
            raise AssertionError("a transaction went on though its key had changed")
    assert one.get("watched") == "2" and one.get("new") is None
    assert one.pipeline().set("new", 1).flushdb().set("last", 1).execute() == [True, True, True]
    assert one.keys() == ["last"]


caller().flushdb()
pops_lose_nothing()
readers_do_not_queue()
idle_consumers_are_idle()
wrong_types_do_not_end_a_wait()
waiters_are_served_in_order()
transactions_called_off()
caller().flushdb()
print("redis: waits and transactions come to their right ends")
