"""redis-py writes through Sentinel, and prints its connection's ID after each write. failover.py sets the environment."""

import json
import os
import time
from contextlib import suppress

import redis

options = {"password": os.environ["TOKEN"], "socket_timeout": float(os.environ["TIMEOUT_S"])}
if authority := os.environ.get("FLOTILLA_CA_FILE"):
    options |= {"ssl": True, "ssl_ca_certs": authority}
sentinels = [(at["host"], at["port"]) for at in json.loads(os.environ["SENTINELS"])]
store = redis.Sentinel(sentinels, sentinel_kwargs=options | {"retry": None}, **options).master_for("mymaster")
while True:
    with suppress(redis.RedisError):
        store.incr("redis-py")
        print(store.client_id(), flush=True)
    time.sleep(0.05)
