"""A token bucket that makes the calls of Spring Cloud Gateway's rate limiter admits exactly its burst over all nodes, and refills.

python spring_limiter.py PORT PORT PORT

Spring itself needs Maven. This script calls the same commands in the same order as its request_rate_limiter.lua.
"""

import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis
from harness import TIMEOUT_S, security, wait_for

TAKE = """
redis.replicate_commands()
local level_key, updated_key = unpack(KEYS)
local per_second, burst, seconds, cost = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
if seconds == nil then
    local time = redis.call('TIME')
    seconds = time[1] + time[2] / 1e6
end
local level = tonumber(redis.call('get', level_key)) or burst
local idle = seconds - (tonumber(redis.call('get', updated_key)) or 0)
level = math.min(level + per_second * math.max(idle, 0), burst)
local admitted = level >= cost and 1 or 0
level = level - admitted * cost
local keep_seconds = math.floor(2 * burst / per_second)
if keep_seconds > 0 then
    redis.call('setex', level_key, keep_seconds, level)
    redis.call('setex', updated_key, keep_seconds, seconds)
end
return {admitted, level}
"""

nodes = [redis.Redis(host="127.0.0.1", port=int(port), db=7, socket_timeout=TIMEOUT_S, **security.redis_py()) for port in sys.argv[1:]]
# As Spring does, this sends EVALSHA, and the script itself only after NOSCRIPT.
script = nodes[0].register_script(TAKE)


def keys(user):
    return [f"request_rate_limiter.{{{user}}}.{part}" for part in ["tokens", "timestamp"]]


def take(request, user, per_second, burst, cost):
    return script(keys(user), [per_second, burst, "", cost], nodes[request % len(nodes)])


# A request costs an hour's tokens, so the refill during the test admits none.
user, hour = uuid.uuid4(), 3_600
with ThreadPoolExecutor(6) as threads:
    replies = list(threads.map(lambda request: take(request, user, 1, 10 * hour, hour), range(18)))
assert sorted(left // hour for admitted, left in replies if admitted) == list(range(10)), replies
assert abs(float(nodes[1].get(keys(user)[1])) - time.time()) < hour
assert all(19 * hour < nodes[2].ttl(key) <= 20 * hour for key in keys(user))

user, emptied = uuid.uuid4(), time.monotonic()
assert take(0, user, 1, hour, hour) == [1, 0]
wait_for("the bucket has refilled", lambda: take(1, user, 1, hour, 2)[0])
assert time.monotonic() - emptied > 1.5
print("Spring Cloud Gateway's rate limiter: passed")
