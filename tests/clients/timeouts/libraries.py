"""Django's cache, boto3, confluent-kafka and OpenTelemetry, each in a thread."""

import os
import threading
from collections.abc import Sequence

import boto3
import botocore.config
import requests
import urllib3
from confluent_kafka import Consumer, Producer
from django.conf import settings
from django.core.cache import cache
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor
from steps import APPLICATION, configure, repeat, report

TOPIC = os.environ["KAFKA_TOPIC_PREFIX"] + "orders"
PARTITIONS = range(2)


def start_cache() -> None:
    default = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ["REDIS_URL"]}
    settings.configure(CACHES=configure("redis-py", os=os, CACHES={"default": default})["CACHES"])

    def use_cache() -> None:
        cache.set("owner", APPLICATION)
        report("redis-py", cache.get("owner"))

    repeat(use_cache)


def start_s3() -> None:
    s3 = configure("boto3", boto3=boto3, botocore=botocore, s3=boto3.client("s3"))["s3"]

    def upload() -> None:
        s3.put_object(Bucket=os.environ["S3_BUCKET"], Key="upload", Body=bytes(10_000))
        report("boto3")

    repeat(upload)


def start_kafka() -> None:
    """A step involves every partition."""
    names = [name for name in os.environ if name.startswith("KAFKA_") and name != "KAFKA_TOPIC_PREFIX"]
    connection = {name.removeprefix("KAFKA_").lower().replace("_", "."): os.environ[name] for name in names}
    chosen = configure(
        "confluent-kafka", connection=connection, producer_settings=connection, consumer_settings=connection
    )
    producer = Producer(chosen["producer_settings"])
    consumer = Consumer(chosen["consumer_settings"] | {"group.id": TOPIC})
    consumer.subscribe([TOPIC])

    def produce() -> None:
        errors = []
        for partition in PARTITIONS:
            producer.produce(TOPIC, b"order", partition=partition, on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        assert not any(errors), errors
        report("confluent-kafka, producer")

    def consume() -> None:
        waiting = set(PARTITIONS)
        while waiting:
            waiting -= {record.partition() for record in consumer.consume(1_000, 0.1) if not record.error()}
        consumer.commit(asynchronous=False)
        report("confluent-kafka, consumer group")

    repeat(produce)
    repeat(consume)


def log_batch() -> Sequence[object]:
    provider, memory = LoggerProvider(shutdown_on_exit=False), InMemoryLogRecordExporter()
    provider.add_log_record_processor(SimpleLogRecordProcessor(memory))
    provider.get_logger("shop").emit(body="order placed")
    return memory.get_finished_logs()


def start_telemetry() -> None:
    """Calls the exporter itself, because a processor would hide its failures."""
    imports = {"requests": requests, "urllib3": urllib3, "OTLPLogExporter": OTLPLogExporter}
    exporter, batch = configure("OpenTelemetry", exporter=OTLPLogExporter(), **imports)["exporter"], log_batch()

    def export() -> None:
        if exporter.export(batch).name == "SUCCESS":
            report("OpenTelemetry")

    repeat(export)


if __name__ == "__main__":
    start_kafka()
    start_cache()
    start_s3()
    start_telemetry()
    threading.Event().wait()
