"""A lock that makes the calls of Redisson's RLock is reentrant, excludes holders at other nodes, and wakes them when it is released.

python redisson_lock.py PORT PORT PORT

Redisson itself needs Maven. These scripts call the same commands in the same order as `tryLockInnerAsync` and `unlockInnerAsync` of
its RedissonLock.java.
"""

import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis
from harness import TIMEOUT_S, security

ACQUIRE = """
local lock, lease_ms, owner = KEYS[1], ARGV[1], ARGV[2]
local is_taken = redis.call('exists', lock) ~= 0 and redis.call('hexists', lock, owner) ~= 1
if is_taken then return redis.call('pttl', lock) end
redis.call('hincrby', lock, owner, 1)
redis.call('pexpire', lock, lease_ms)
"""

# The latch keeps the outcome, so that a request that is sent again releases nothing more.
RELEASE = """
local lock, channel, latch = unpack(KEYS)
local message, lease_ms, owner, publish, latch_ms = unpack(ARGV)
local outcome = redis.call('get', latch)
if outcome then return tonumber(outcome) end
if redis.call('hexists', lock, owner) == 0 then return end
outcome = redis.call('hincrby', lock, owner, -1) > 0 and 0 or 1
if outcome == 0 then
    redis.call('pexpire', lock, lease_ms)
else
    redis.call('del', lock)
    redis.call(publish, channel, message)
end
redis.call('set', latch, outcome, 'px', latch_ms)
return outcome
"""

# Longer than the test, so that only a message can wake a waiter.
LEASE_MS = 3_600_000
ROUNDS = 3
CHANNEL = "redisson_lock__channel:{orders}"


class Owner:
    def __init__(self, port, publish):
        self.store = redis.Redis(host="127.0.0.1", port=port, db=7, protocol=2, decode_responses=True, socket_timeout=TIMEOUT_S, **security.redis_py())
        self.name, self.publish = f"{uuid.uuid4()}:1", publish
        self.subscriber = self.store.pubsub()
        (self.subscriber.subscribe if publish == "PUBLISH" else self.subscriber.ssubscribe)(CHANNEL)
        assert self.subscriber.get_message(timeout=TIMEOUT_S)["data"] == 1

    def try_lock(self):
        """None where it has the lock, else the holder's remaining lease."""
        return self.store.eval(ACQUIRE, 1, "orders", LEASE_MS, self.name)

    def unlock(self, request=None):
        latch = f"redisson_unlock_latch:{{orders}}:{request or uuid.uuid4()}"
        return self.store.eval(RELEASE, 3, "orders", CHANNEL, latch, 0, LEASE_MS, self.name, self.publish, LEASE_MS)

    def wait_for_release(self):
        assert self.subscriber.get_message(timeout=TIMEOUT_S)["data"] == "0"

    def count_under_lock(self):
        for _ in range(ROUNDS):
            while self.try_lock() is not None:
                self.wait_for_release()
            self.store.set("counter", int(self.store.get("counter")) + 1)
            assert self.unlock() == 1


for publish in ["PUBLISH", "SPUBLISH"]:
    holder, waiter, _ = owners = [Owner(int(port), publish) for port in sys.argv[1:]]
    holder.store.set("counter", 0)
    assert holder.try_lock() is None and holder.try_lock() is None
    assert 0 < waiter.try_lock() <= LEASE_MS and waiter.unlock() is None
    first, second = uuid.uuid4(), uuid.uuid4()
    assert [holder.unlock(request) for request in [first, first, second, second]] == [0, 0, 1, 1]
    # One release is one message: the next is the marker that follows it from the same node.
    holder.store.execute_command(publish, CHANNEL, "marker")
    for owner in owners:
        owner.wait_for_release()
        assert owner.subscriber.get_message(timeout=TIMEOUT_S)["data"] == "marker"

    with ThreadPoolExecutor(len(owners)) as threads:
        list(threads.map(Owner.count_under_lock, owners))
    assert holder.store.get("counter") == str(ROUNDS * len(owners)) and not holder.store.exists("orders")
    for owner in owners:
        owner.subscriber.close()
print("Redisson's lock: passed")
