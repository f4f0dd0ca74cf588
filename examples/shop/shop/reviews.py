"""Reviews. The web server sends each to Kafka as an event, and `python -m shop.reviews` publishes them."""

import os
import signal
import sys
import time
from contextlib import closing
from functools import cache
from queue import SimpleQueue

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from redis import RedisError

from shop.database import redis

TOPIC = os.environ["KAFKA_TOPIC_PREFIX"] + "reviews"
GROUP = os.environ["KAFKA_TOPIC_PREFIX"] + "publishers"
VARIABLES = {
    "bootstrap.servers": "KAFKA_BOOTSTRAP_SERVERS",
    "security.protocol": "KAFKA_SECURITY_PROTOCOL",
    "sasl.mechanism": "KAFKA_SASL_MECHANISM",
    "sasl.username": "KAFKA_SASL_USERNAME",
    "sasl.password": "KAFKA_SASL_PASSWORD",
}
CONNECTION = {setting: os.environ[name] for setting, name in VARIABLES.items() if name in os.environ}


@cache
def get_producer() -> Producer:
    return Producer(CONNECTION)


def submit(text: str) -> None:
    """Returns once Kafka has acknowledged the event."""
    report: SimpleQueue[KafkaError | None] = SimpleQueue()
    producer = get_producer()
    producer.produce(TOPIC, text.encode(), on_delivery=lambda error, _: report.put(error))
    producer.flush()
    if error := report.get():
        raise KafkaException(error)


def published() -> list[str]:
    return sorted(str(text) for text in redis.smembers("reviews"))


def publish(text: bytes) -> None:
    while True:
        try:
            redis.sadd("reviews", text)
            return
        except RedisError as error:
            print(f"cannot publish a review yet: {error}", file=sys.stderr)
            time.sleep(0.5)


def publish_forever() -> None:
    """Stores an event's offset only after its review, so that a crash loses none."""
    settings = {
        "group.id": GROUP,
        "auto.offset.reset": "earliest",
        "allow.auto.create.topics": True,
        "enable.auto.offset.store": False,
    }
    with closing(Consumer(CONNECTION | settings)) as consumer:
        consumer.subscribe([TOPIC])
        while True:
            event = consumer.poll(1)
            if event is None:
                continue
            if event.error():
                print(event.error(), file=sys.stderr)
            elif text := event.value():
                publish(text)
                consumer.store_offsets(event)
                print(f"published review {event.offset()}", flush=True)


if __name__ == "__main__":
    # Closing the consumer hands its partitions to the others at once.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    publish_forever()
