"""Checks of Kafka 4's group protocol with librdkafka. kafka_clients.py runs them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from confluent_kafka import Consumer, ConsumerGroupState, ConsumerGroupType, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from harness import TIMEOUT_S, retry, wait_for
from kafka_cluster import Cluster

PARTITIONS = 6
CLASSIC = {
    "group.protocol": "classic",
    "heartbeat.interval.ms": 500,
    "partition.assignment.strategy": "cooperative-sticky",
}


class Group:
    """Consumers of one group and one topic. It fails if two hold a partition, or if a record is read twice."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name, self.config = (
            cluster.create_topic(name, PARTITIONS),
            {**cluster.config(), "log_level": 0},
        )
        self.admin, self.producer = AdminClient(self.config), Producer(self.config)
        self.members: list[Consumer] = []
        self.owners: dict[tuple[str, int], Consumer] = {}
        self.unread: set[bytes] = set()
        self.moves = self.rounds = 0

    def consumer(self, settings: dict[str, Any]) -> Consumer:
        own = {
            "group.id": self.name,
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        return Consumer(self.config | own | settings)

    def join(self, settings: dict[str, Any], pattern: str | None = None) -> Consumer:
        member = self.consumer(settings)
        member.subscribe(
            [pattern or self.name], on_assign=self.on_assign, on_revoke=self.on_revoke, on_lost=self.on_lost
        )
        self.members.append(member)
        return member

    def on_assign(self, member: Consumer, partitions: list[TopicPartition]) -> None:
        self.moves += len(partitions)
        for each in partitions:
            assert self.owners.setdefault((each.topic, each.partition), member) is member, f"two members hold {each}"

    def on_revoke(self, _member: Consumer, partitions: list[TopicPartition]) -> None:
        self.moves += len(partitions)
        for each in partitions:
            del self.owners[each.topic, each.partition]

    def on_lost(self, _member: Consumer, partitions: list[TopicPartition]) -> None:
        raise AssertionError(f"a member was fenced, and lost {partitions}")

    def poll(self) -> None:
        for member in self.members:
            while (message := member.poll(0)) is not None:
                assert not message.error(), message.error()
                self.unread.remove(message.value())

    def poll_until(self, what: str, condition: Callable[[], object]) -> None:
        def attempt() -> object:
            self.poll()
            return condition()

        wait_for(what, attempt)

    def commit(self) -> bool:
        with suppress(KafkaException):
            for member in self.members:
                own = [
                    TopicPartition(*partition, self.rounds)
                    for partition, owner in self.owners.items()
                    if owner is member
                ]
                if any(each.error for each in member.commit(offsets=own, asynchronous=False)):
                    return False
            return True
        return False

    def settle(self) -> None:
        """Waits until the members have equal shares, and have read and committed a new record of each partition."""
        share = PARTITIONS // len(self.members)
        self.poll_until(
            "equal shares", lambda: all([*self.owners.values()].count(each) == share for each in self.members)
        )
        self.rounds += 1
        for partition in range(PARTITIONS):
            self.unread.add(value := f"{self.rounds}/{partition}".encode())
            self.producer.produce(self.name, value, partition=partition)
        self.poll_until("the new records", lambda: not self.unread)
        self.poll_until("the commits", self.commit)

    def describe(self) -> Any:
        return retry(
            lambda: self.admin.describe_consumer_groups([self.name])[self.name].result(TIMEOUT_S), KafkaException
        )

    def wait_until_stable(self, kind: ConsumerGroupType) -> None:
        self.poll_until(
            f"a stable {kind}",
            lambda: ((group := self.describe()).type, group.state) == (kind, ConsumerGroupState.STABLE),
        )

    def leave(self, member: Consumer) -> None:
        self.members.remove(member)
        member.close()

    def close(self) -> None:
        while self.members:
            self.leave(self.members[0])


def consumer_protocol(cluster: Cluster) -> None:
    """A running group changes to the consumer protocol and back. A static member restarts, and only its partitions move."""
    with closing(Group(cluster, "protocols")) as group:
        group.join(CLASSIC)
        group.settle()
        by_pattern = group.join({}, "^protocol[s]")
        group.settle()
        group.wait_until_stable(ConsumerGroupType.CONSUMER)
        group.leave(by_pattern)
        group.wait_until_stable(ConsumerGroupType.CLASSIC)
        static = group.join({"group.instance.id": "a"})
        group.settle()
        moves = group.moves
        group.leave(static)
        group.join({"group.instance.id": "a"})
        group.settle()
        assert group.moves == moves + PARTITIONS


def consumer_protocol_tokens(cluster: Cluster) -> None:
    """A limited token neither subscribes to a foreign topic, nor joins the group of one."""
    token = cluster.create_token("modern", "read", "modern.")
    login = cluster.config(token)
    with closing(Group(cluster, "foreign-modern")) as group:
        group.join({})
        group.settle()

        def refusal(group_id: str, topic: str) -> str:
            with closing(group.consumer(login | {"group.id": group_id})) as consumer:
                consumer.subscribe([topic])
                return str(consumer.poll(TIMEOUT_S).error())

        assert "Group authorization failed" in (error := refusal(group.name, cluster.create_topic("modern.own"))), error
        assert "TOPIC_AUTHORIZATION_FAILED" in (error := refusal("modern", group.name)), error


@contextmanager
def surviving_group(cluster: Cluster) -> Iterator[None]:
    """The block kills the coordinator of all groups. Another continues without moving a partition, and admits a member."""
    with closing(Group(cluster, "modern-failover")) as group:
        group.join({})
        group.join({})
        group.settle()
        moves = group.moves
        yield
        group.settle()
        assert group.moves == moves
        group.join({})
        group.settle()


CHECKS = [consumer_protocol, consumer_protocol_tokens]
