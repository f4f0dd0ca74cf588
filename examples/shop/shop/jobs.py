"""Background jobs: `celery --app shop.jobs worker`. A job may run twice, so each is idempotent."""

import os

from celery import Celery
from redis import RedisError

from shop import orders

app = Celery("shop", broker=os.environ["REDIS_URL"])


@app.task(autoretry_for=(RedisError,), retry_backoff=True)
def write_receipt(order_id: str) -> None:
    order = orders.get(order_id)
    orders.complete(order_id, f"Thank you for buying {order['products']} for ${order['total']}.")
