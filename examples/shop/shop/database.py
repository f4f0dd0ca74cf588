"""The Redis database that holds orders and reviews."""

import os

from redis import Redis

redis = Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)
