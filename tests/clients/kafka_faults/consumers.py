"""The fault test's consumers: members of groups that come and go, and readers of the whole topic at the end."""

from __future__ import annotations

import math
import time
from collections import defaultdict

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition
from context import PARTITIONS, TOPIC, Context, Settings

POLL_S = 0.2
# The errors that mean that the log has lost or damaged records. A client recovers from the others by itself.
DATA_ERRORS = {KafkaError._AUTO_OFFSET_RESET, KafkaError._BAD_MSG, KafkaError._BAD_COMPRESSION, KafkaError.OFFSET_OUT_OF_RANGE}


class Group:
    """A consumer group, and how far its members have read."""

    def __init__(self, name: str, isolation: str, strategy: str = "range") -> None:
        self.name, self.isolation, self.strategy = name, isolation, strategy
        self.offsets = dict.fromkeys(PARTITIONS, -1)

    def has_read(self, last_offsets: dict[int, int]) -> bool:
        return all(self.offsets[partition] >= offset for partition, offset in last_offsets.items())


class RecordingConsumer:
    """Records its assignments, polls and offset commits."""

    def __init__(self, context: Context, group: Group) -> None:
        self.context, self.group, self.number = context, group, context.new_id()
        settings: Settings = {
            "group.id": group.name,
            "isolation.level": group.isolation,
            "partition.assignment.strategy": group.strategy,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "check.crcs": True,
            "session.timeout.ms": 6000,
            "max.poll.interval.ms": 20_000,
            "heartbeat.interval.ms": 500,
            "fetch.wait.max.ms": 500,
            # A fetch after every append would take most of the nodes' processor time.
            "queued.min.messages": 1,
            "fetch.queue.backoff.ms": 400,
            "fetch.error.backoff.ms": 100,
        }
        self.client = Consumer(context.settings | settings)
        # The records of the current poll, and the offsets to commit after it, by partition.
        self.records: dict[int, list[tuple[int, int]]] = defaultdict(list)
        self.uncommitted: dict[int, int] = {}

    def on_assign(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self.record_polls()
        for assigned in partitions:
            self.context.record("assign", group=self.group.name, consumer=self.number, partition=assigned.partition)

    def on_revoke(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self.record_polls()
        for revoked in partitions:
            self.uncommitted.pop(revoked.partition, None)

    def poll(self) -> None:
        """Takes single messages, because `consume` would hide which of them came before a rebalance."""
        end = time.monotonic() + POLL_S
        while (remaining_s := end - time.monotonic()) > 0 and (message := self.client.poll(remaining_s)) is not None:
            error, partition = message.error(), message.partition()
            if error is None and partition is not None:
                self.records[partition].append(self.context.decode(message))
            elif error is not None and error.code() in DATA_ERRORS:
                raise KafkaException(error)
        self.record_polls()

    def record_polls(self) -> None:
        group = self.group
        for partition, records in self.records.items():
            self.context.record(
                "poll", group=group.name, consumer=self.number, isolation=group.isolation, partition=partition, records=records
            )
            self.uncommitted[partition] = records[-1][0] + 1
            group.offsets[partition] = max(group.offsets[partition], records[-1][0])
        self.records.clear()

    def commit(self) -> None:
        offsets = [TopicPartition(TOPIC, partition, offset) for partition, offset in self.uncommitted.items()]
        self.uncommitted.clear()
        try:
            results = self.client.commit(offsets=offsets, asynchronous=False)
        except KafkaException:
            # The outcome is unknown, and the next commit replaces this one.
            return
        for result in results:
            if result.error is None:
                self.context.record("offset_committed", group=self.group.name, partition=result.partition, offset=result.offset)


def consume(context: Context, group: Group, is_transient: bool) -> None:
    """A transient member leaves and joins again every few seconds, so that rebalances coincide with faults."""
    random = context.random(f"consumer {group.name}")
    while True:
        consumer = RecordingConsumer(context, group)
        consumer.client.subscribe([TOPIC], on_assign=consumer.on_assign, on_revoke=consumer.on_revoke, on_lost=consumer.on_revoke)
        # Counting commits, not time, lets the group work between rebalances however slow the machine is.
        commits_left = random.randint(10, 40) if is_transient else math.inf
        while commits_left > 0:
            consumer.poll()
            if consumer.uncommitted:
                consumer.commit()
                commits_left -= 1
        consumer.client.close()


def read_from_start(context: Context, group: Group) -> None:
    """Reads old records, which have been sealed into chunks since the groups read them."""
    consumer = RecordingConsumer(context, group)
    consumer.client.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
    while True:
        consumer.poll()
