"""A topic goes back to a backup while librdkafka's producer and consumers use it."""

from __future__ import annotations

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from harness import TIMEOUT_S, wait_for
from kafka_cluster import Cluster


def read_until(consumer: Consumer, last: str) -> list[str]:
    values: list[str] = []

    def has_read_last() -> bool:
        for message in consumer.consume(100, 0.1):
            assert message.error() is None, message.error()
            values.append((message.value() or b"").decode())
        return last in values

    wait_for(lambda: f"{last} after {values}", has_read_last)
    return values


def restored_topic(cluster: Cluster) -> None:
    """No consumer skips the records that take the offsets of discarded ones, and an idempotent producer continues."""
    topic, backup = cluster.create_topic("restored"), str(cluster.folder / "topic-backup")
    producer = Producer(cluster.config() | {"enable.idempotence": True, "linger.ms": 100})

    def produce(values: list[str]) -> None:
        errors: list[KafkaError | None] = []
        for value in values:
            producer.produce(topic, value.encode(), on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT_S) == 0 and errors == [None] * len(values), errors

    config = cluster.config() | {"auto.offset.reset": "earliest", "heartbeat.interval.ms": 200}
    member, assigned = (Consumer(config | {"group.id": f"restored-{name}"}) for name in ("member", "assigned"))
    member.subscribe([topic])
    assigned.assign([TopicPartition(topic, 0, 0)])
    produce(["kept"])
    assert read_until(member, "kept") == ["kept"]
    member.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
    cluster.command("token", "recovery-key", "--to", str(cluster.folder / "recovery-key"))
    cluster.command("backup", backup)
    produce(["discarded"])
    for consumer in (member, assigned):
        read_until(consumer, "discarded")

    # In the second round the consumer is paused until the partition has grown past its position.
    for count, paused in ((2, []), (4, [TopicPartition(topic, 0)])):
        values = [f"{number} of {count}" for number in range(count)]
        assigned.pause(paused)
        cluster.command("restore", backup, "--topic", topic, "--replace", "--yes")
        produce(values)
        assigned.resume(paused)
        assert read_until(assigned, values[-1]) == values
        # The member reads records again when it has joined again.
        assert set(read_until(member, values[-1])) >= set(values)
    for consumer in (member, assigned):
        consumer.close()
