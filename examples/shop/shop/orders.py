"""Orders. Each is a hash in Redis, and stays in the sorted set `pending` until it has a receipt."""

import time
from uuid import uuid4

from shop.database import redis

PRICES = {"compass": 25, "paddle": 40, "rope": 8}


def create(products: list[str]) -> str:
    order_id = uuid4().hex
    total = sum(PRICES[product] for product in products)
    with redis.pipeline() as transaction:
        transaction.hset(f"order:{order_id}", mapping={"products": ", ".join(products), "total": total})
        transaction.zadd("pending", {order_id: time.time()})
        transaction.execute()
    return order_id


def get(order_id: str) -> dict[str, str]:
    return {str(field): str(value) for field, value in redis.hgetall(f"order:{order_id}").items()}


def complete(order_id: str, receipt: str) -> None:
    with redis.pipeline() as transaction:
        transaction.hset(f"order:{order_id}", "receipt", receipt)
        transaction.zrem("pending", order_id)
        transaction.execute()


def overdue() -> list[str]:
    """Returns the orders that have waited ten seconds for a receipt."""
    return [str(order_id) for order_id in redis.zrangebyscore("pending", 0, time.time() - 10)]
