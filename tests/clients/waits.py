"""What clients' own suites do not ask of Redis' commands: waits that end while something comes, and transactions called off.

python waits.py PORT
"""

from __future__ import annotations

import sys
import threading
import time

import redis

port = int(sys.argv[1])


def caller() -> redis.Redis:
    return redis.Redis(port=port, db=8, decode_responses=True)


def pops_lose_nothing() -> None:
    """Items come just as waits for them end: each is given to somebody, or still there."""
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
    """Who waits for what is new keeps nobody from what is there."""
    one, other = caller(), caller()
    one.xadd("log", {"n": 1})
    waiting = threading.Thread(target=lambda: one.xread({"log": "$"}, block=0), daemon=True)
    waiting.start()
    time.sleep(0.3)
    assert len(other.xread({"log": "0"}, block=5_000)) == 1
    other.xadd("log", {"n": 2})
    waiting.join()


def idle_consumers_are_idle() -> None:
    """A consumer without anything to do is noted once, and not again and again."""
    one, other = caller(), caller()
    other.xgroup_create("log", "group", id="$")
    waiting = threading.Thread(target=lambda: one.xreadgroup("group", "one", {"log": ">"}, block=0), daemon=True)
    waiting.start()
    time.sleep(2.5)
    (consumer,) = other.xinfo_consumers("log", "group")
    assert consumer["idle"] >= 1_000, consumer
    other.xadd("log", {"n": 3})
    waiting.join()


def transactions_called_off() -> None:
    """Where a watched key has changed, nothing of a transaction happens; else all of it, in its order."""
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
transactions_called_off()
caller().flushdb()
print("redis: waits and transactions come to their right ends")
