"""Stock Kafka clients against three nodes, at their default settings unless a check is about a setting.

python kafka_clients.py FLOTILLA [--port PORT] [CHECK...]

kcat and node come from PATH. The checks run concurrently, and then those that pause or kill a node run one by one.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import multiprocessing
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiokafka
import confluent_kafka
import kafka
import kafka_cluster_checks
import kafka_consumer_protocol
import kafka_groups
import kafka_restores
from confluent_kafka.admin import AdminClient
from harness import TIMEOUT_S, retry, security, wait_for
from kafka.protocol.consumer import FetchRequest
from kafka.record import MemoryRecords
from kafka_cluster import Cluster, running_cluster
from kafka_logins import scram

# In the order of their numbers in a batch.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def values(codec: str) -> list[bytes]:
    """Values that are repetitive enough for every client to compress them."""
    return [f"{codec} {number} {'x' * 200}".encode() for number in range(20)]


ALL_VALUES = [value for codec in CODECS for value in values(codec)]


def assert_stored_with_every_codec(cluster: Cluster, topic: str, partitions: int = 1) -> None:
    """Clients silently send uncompressed batches to a broker whose versions suggest that it lacks their codec."""
    wanted = [FetchRequest.FetchTopic.FetchPartition(partition=index, partition_max_bytes=1 << 20) for index in range(partitions)]
    request = FetchRequest[11](topics=[FetchRequest.FetchTopic(topic=topic, partitions=wanted)])
    fetched = kafka_groups.Connection(cluster, 1).call(request).responses[0].partitions
    stored = {CODECS[batch.compression_type] for each in fetched for batch in MemoryRecords(each.records)}
    assert stored == set(CODECS), stored


def kcat(cluster: Cluster) -> None:
    """kcat creates a topic by using it, and a group resumes where it stopped."""

    def run(*words: str, lines: list[bytes] | None = None) -> list[bytes]:
        login = [f"-X{name}={value}" for name, value in security.librdkafka().items()]
        command, text = ["kcat", "-b", cluster.bootstrap, *login, *words], b"\n".join(lines or [])
        done = subprocess.run(command, input=text, capture_output=True, timeout=TIMEOUT_S, check=False, env=environment)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.splitlines()

    environment = cluster.client_environment()
    for codec in CODECS:
        run("-P", "-t", "kcat", "-z", codec, lines=values(codec))
    assert_stored_with_every_codec(cluster, "kcat")
    assert b" 3 brokers:" in run("-L")
    assert run("-C", "-t", "kcat", "-e") == ALL_VALUES
    assert run("-G", "kcat", "-X", "auto.offset.reset=earliest", "-e", "kcat") == ALL_VALUES
    settings = security.librdkafka(cluster.create_token("kcat", "write", "kcat")) | {"enable.idempotence": "true"}
    options = [word for name, value in settings.items() for word in ("-X", f"{name}={value}")]
    run("-P", "-t", "kcat", *options, lines=[b"idempotent"])
    run("-P", "-t", "kcat", *options, "-X", "transactional.id=kcat", lines=[b"transactional"])
    assert run("-G", "kcat", "-c", "2", "kcat") == [b"idempotent", b"transactional"]


class ConfluentMember:
    """A member of a group that records the changes of its assignment."""

    def __init__(self, cluster: Cluster, topic: str, settings: dict[str, Any] | None = None) -> None:
        self.events: list[tuple[str, list[int]]] = []
        self.values: list[bytes] = []
        common = {**cluster.config(), "group.id": topic, "auto.offset.reset": "earliest", "log_level": 2}
        self.consumer = confluent_kafka.Consumer(common | (settings or {}))
        self.consumer.subscribe([topic], on_assign=self.recorder("assign"), on_revoke=self.recorder("revoke"))

    def recorder(self, event: str) -> Callable[..., None]:
        return lambda _, partitions: self.events.append((event, [each.partition for each in partitions]))

    def poll(self) -> ConfluentMember:
        for message in self.consumer.consume(1000, 0.05):
            assert not message.error(), message.error()
            self.values.append(message.value())
        return self

    def partition_count(self) -> int:
        return len(self.poll().consumer.assignment())


def confluent(cluster: Cluster) -> None:
    """librdkafka copies a topic in a transaction, after an aborted attempt that nobody sees."""
    source, copy = cluster.create_topic("confluent-in", 3), cluster.create_topic("confluent-out")
    login = cluster.config(cluster.create_token("confluent", "write", "confluent"))
    for codec in CODECS:
        producer = confluent_kafka.Producer(login | {"compression.type": codec, "enable.idempotence": codec != "none"})
        for value in values(codec):
            producer.produce(source, value, key=value[:9])
        assert producer.flush(TIMEOUT_S) == 0
    assert_stored_with_every_codec(cluster, source, 3)
    member = ConfluentMember(cluster, source, login | {"enable.auto.commit": False})
    wait_for("all records", lambda: sorted(member.poll().values) == sorted(ALL_VALUES))
    producer, partitions = confluent_kafka.Producer(login | {"transactional.id": "confluent"}), member.consumer.assignment()
    producer.init_transactions(TIMEOUT_S)
    for end, committed in ((producer.abort_transaction, 0), (producer.commit_transaction, len(ALL_VALUES))):
        producer.begin_transaction()
        for value in member.values:
            producer.produce(copy, value if committed else b"aborted")
        producer.send_offsets_to_transaction(member.consumer.position(partitions), member.consumer.consumer_group_metadata(), TIMEOUT_S)
        assert producer.flush(TIMEOUT_S) == 0
        end(TIMEOUT_S)
        assert sum(max(each.offset, 0) for each in member.consumer.committed(partitions, TIMEOUT_S)) == committed
    reader = ConfluentMember(cluster, copy)
    wait_for("the copy", lambda: len(reader.poll().values) >= len(ALL_VALUES))
    assert reader.values == member.values
    member.consumer.close()
    reader.consumer.close()


def cooperative(cluster: Cluster) -> None:
    """A member that joins takes only its share from the other, and a static member restarts without a rebalance."""
    topic, settings = cluster.create_topic("cooperative", 4), {"partition.assignment.strategy": "cooperative-sticky"}
    static = settings | {"group.instance.id": "second"}
    first = ConfluentMember(cluster, topic, settings)
    wait_for("all partitions", lambda: first.partition_count() == 4)
    second = ConfluentMember(cluster, topic, static)
    wait_for("half of the partitions each", lambda: (first.partition_count(), second.partition_count()) == (2, 2))
    assert [len(partitions) for event, partitions in first.events if event == "revoke"] == [2], first.events
    # The metadata holds the generation.
    before = (first.consumer.consumer_group_metadata(), second.consumer.assignment())
    second.consumer.close()
    second = ConfluentMember(cluster, topic, static)
    wait_for("the static member's partitions", lambda: first.poll() and second.partition_count() == 2)
    assert (first.consumer.consumer_group_metadata(), second.consumer.assignment()) == before
    first.consumer.close()
    second.consumer.close()


def python_login(cluster: Cluster, name: str) -> dict[str, Any]:
    """The arguments with which kafka-python and aiokafka use a token for the topics that start with `name`."""
    return cluster.python_config(cluster.create_token(name, "write", name))


def kafka_python(cluster: Cluster) -> None:
    """kafka-python produces with every codec, and commits a group's offset in a transaction."""
    topic, login = cluster.create_topic("python"), python_login(cluster, "python")
    partition = kafka.TopicPartition(topic, 0)
    for codec in CODECS:
        with kafka.KafkaProducer(**cluster.python_config(), compression_type=None if codec == "none" else codec) as producer:
            assert all(sent.get(TIMEOUT_S) for sent in [producer.send(topic, value) for value in values(codec)])
    assert_stored_with_every_codec(cluster, topic)
    settings = {"group_id": topic, "auto_offset_reset": "earliest", "isolation_level": "read_committed", "enable_auto_commit": False}
    with kafka.KafkaConsumer(topic, consumer_timeout_ms=TIMEOUT_S * 1000, **settings, **login) as consumer:
        assert [next(consumer).value for _ in ALL_VALUES] == ALL_VALUES
        consumer.commit()
        assert consumer.committed(partition) == len(ALL_VALUES)
        with kafka.KafkaProducer(transactional_id=topic, **login) as producer:
            producer.init_transactions()
            for end, value in ((producer.abort_transaction, b"aborted"), (producer.commit_transaction, b"committed")):
                producer.begin_transaction()
                producer.send(topic, value).get(TIMEOUT_S)
                producer.send_offsets_to_transaction({partition: kafka.OffsetAndMetadata(len(value), "", -1)}, consumer.group_metadata())
                end()
        assert (next(consumer).value, consumer.committed(partition)) == (b"committed", len(b"committed"))


def aio_kafka(cluster: Cluster) -> None:
    """aiokafka does the same as kafka-python."""
    topic, login = cluster.create_topic("aiokafka"), python_login(cluster, "aiokafka")
    partition = aiokafka.TopicPartition(topic, 0)

    async def run() -> None:
        for codec in CODECS:
            settings = {} if codec == "none" else {"compression_type": codec, "enable_idempotence": True}
            async with aiokafka.AIOKafkaProducer(**cluster.python_config(), **settings) as producer:
                await asyncio.gather(*[await producer.send(topic, value) for value in values(codec)])
        settings = {"group_id": topic, "auto_offset_reset": "earliest", "isolation_level": "read_committed", "enable_auto_commit": False}
        async with aiokafka.AIOKafkaConsumer(topic, **settings, **login) as consumer:
            assert [(await consumer.getone()).value for _ in ALL_VALUES] == ALL_VALUES
            await consumer.commit()
            assert await consumer.committed(partition) == len(ALL_VALUES)
            async with aiokafka.AIOKafkaProducer(transactional_id=topic, **login) as producer:
                for end, value in ((producer.abort_transaction, b"aborted"), (producer.commit_transaction, b"committed")):
                    await producer.begin_transaction()
                    await producer.send_and_wait(topic, value)
                    await producer.send_offsets_to_transaction({partition: len(value)}, topic)
                    await end()
            assert ((await consumer.getone()).value, await consumer.committed(partition)) == (b"committed", len(b"committed"))

    asyncio.run(asyncio.wait_for(run(), TIMEOUT_S))
    assert_stored_with_every_codec(cluster, topic)


def kafkajs(cluster: Cluster) -> None:
    """See kafkajs.cjs."""
    environment = cluster.client_environment() | {"KAFKA_TOKEN": cluster.create_token("kafkajs", "write", "kafkajs")}
    script = Path(__file__).with_name("kafkajs.cjs")
    subprocess.run(["node", script, cluster.bootstrap], env=environment, timeout=TIMEOUT_S, check=True)


def killed_coordinator(cluster: Cluster) -> None:
    """Members keep their partitions when their coordinator dies, and go on to consume and commit."""
    topic = cluster.create_topic("failover", 2)
    members = [ConfluentMember(cluster, topic, {"enable.auto.commit": False}) for _ in range(2)]
    wait_for("one partition each", lambda: [member.partition_count() for member in members] == [1, 1])

    def describe_once() -> Any:
        # A new client each time: librdkafka's admin client keeps waiting for the coordinator that it has cached.
        admin = AdminClient({**cluster.config(), "log_level": 2})
        return admin.describe_consumer_groups([topic])[topic].result(TIMEOUT_S)

    def describe() -> Any:
        # The coordinator moves with its group's leader, and that client does not retry NOT_COORDINATOR.
        return retry(describe_once, confluent_kafka.KafkaException)

    before, events = describe(), [list(member.events) for member in members]
    with kafka_consumer_protocol.surviving_group(cluster):
        cluster.nodes[before.coordinator.id].send_signal(signal.SIGKILL)
    producer = confluent_kafka.Producer({**cluster.config(), "enable.idempotence": True, "log_level": 2})
    for partition in range(2):
        producer.produce(topic, b"after", partition=partition)
    assert producer.flush(TIMEOUT_S) == 0
    wait_for("a record each", lambda: [member.poll().values for member in members] == [[b"after"]] * 2)
    for member in members:
        # A commit succeeds only in the member's generation.
        assert [(each.offset, each.error) for each in member.consumer.commit(asynchronous=False)] == [(1, None)]
    after = describe()
    assert after.coordinator.id != before.coordinator.id and after.state == confluent_kafka.ConsumerGroupState.STABLE
    assert [each.member_id for each in after.members] == [each.member_id for each in before.members]
    assert [member.poll().events for member in members] == events
    for member in members:
        member.consumer.close()


Check = Callable[[Cluster], None]
CONCURRENT_CHECKS: list[Check] = [kcat, confluent, cooperative, kafka_python, aio_kafka, kafkajs, scram, *kafka_groups.CHECKS]
CONCURRENT_CHECKS += kafka_cluster_checks.CHECKS + kafka_consumer_protocol.CHECKS
FAULT_CHECKS: list[Check] = [kafka_restores.restored_topic, kafka_groups.paused_coordinator, killed_coordinator]


def run_check(check: Check, cluster: Cluster) -> None:
    began = time.monotonic()
    try:
        check(cluster)
    except Exception:
        sys.exit(f"kafka: {check.__name__} failed:\n{traceback.format_exc()}")
    print(f"kafka: {check.__name__} passed in {time.monotonic() - began:.1f} s", flush=True)


def run_together(checks: list[Check], cluster: Cluster) -> bool:
    """Runs each check in a process of its own: as threads, the clients keep each other waiting for the interpreter's lock."""
    processes = [multiprocessing.get_context("fork").Process(target=run_check, args=(check, cluster)) for check in checks]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    return all(process.exitcode == 0 for process in processes)


def main() -> int:
    names = [check.__name__ for check in CONCURRENT_CHECKS + FAULT_CHECKS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--port", type=int, default=8800, help="the first of 30 ports")
    parser.add_argument("checks", nargs="*", metavar="CHECK", help=", ".join(names))
    arguments = parser.parse_intermixed_args()
    wanted = set(arguments.checks or names)
    if not wanted <= set(names):
        parser.error(f"the checks are: {', '.join(names)}")
    logging.basicConfig(level=logging.ERROR)
    with running_cluster(arguments.binary, arguments.port, *kafka_groups.SETTINGS) as cluster:
        rounds = [CONCURRENT_CHECKS, *([check] for check in FAULT_CHECKS)]
        results = [run_together([check for check in checks if check.__name__ in wanted], cluster) for checks in rounds]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
