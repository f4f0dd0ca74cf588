"""Checks of listeners, topic ids, limits and metrics, with librdkafka and with single requests."""

from __future__ import annotations

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from harness import TIMEOUT_S, wait_for
from kafka.protocol.admin import DeleteTopicsRequest, DescribeLogDirsRequest
from kafka.protocol.consumer import FetchRequest
from kafka.protocol.metadata import MetadataRequest
from kafka_cluster import Cluster
from kafka_groups import TOPIC_FORBIDDEN, Connection


def listeners(cluster: Cluster) -> None:
    """Clients learn only the addresses of the listener that they came through."""
    for addresses in (cluster.addresses("kafka"), [cluster.external_address(node) for node in cluster.ids]):
        admin = AdminClient(cluster.config() | {"bootstrap.servers": addresses[0]})
        brokers = [*admin.list_topics(timeout=TIMEOUT_S).brokers.values()]
        brokers.append(admin.describe_consumer_groups(["listeners"])["listeners"].result(TIMEOUT_S).coordinator)
        assert all(f"{each.host}:{each.port}" == addresses[each.id - 1] for each in brokers), brokers


def topic_ids(cluster: Cluster) -> None:
    """A broker finds an id that it has never seen. A token for other topics gets neither records nor the name."""
    name, wanted = cluster.create_topic("known-by-id"), MetadataRequest.MetadataRequestTopic
    topic_id = Connection(cluster, 1).call(MetadataRequest[12](topics=[wanted(name=name)])).topics[0].topic_id
    partitions = [FetchRequest.FetchTopic.FetchPartition(partition=0)]
    fetch = FetchRequest[13](topics=[FetchRequest.FetchTopic(topic_id=topic_id, partitions=partitions)])
    assert Connection(cluster, 2).call(fetch).responses[0].partitions[0].error_code == 0
    limited = Connection(cluster, 1, cluster.create_token("ids", "write", "ids"))
    assert limited.call(fetch).responses[0].partitions[0].error_code == TOPIC_FORBIDDEN
    described = limited.call(MetadataRequest[12](topics=[wanted(name=None, topic_id=topic_id)])).topics[0]
    selector = DeleteTopicsRequest.DeleteTopicState(name=None, topic_id=topic_id)
    deleted = limited.call(DeleteTopicsRequest[6](topics=[selector])).responses[0]
    for answer in (described, deleted):
        assert answer.error_code == TOPIC_FORBIDDEN and name not in repr(answer), answer
    directory = limited.call(DescribeLogDirsRequest[4](topics=None)).results[0]
    assert (directory.topics, directory.total_bytes) == ([], -1)


def refused_records(cluster: Cluster) -> None:
    """A producer hears why a request is too large, or its topic is reserved."""
    topic, errors = cluster.create_topic("oversized"), {}
    producer = Producer({**cluster.config(), "message.max.bytes": 30 << 20, "log_level": 2})
    for name, value in ((topic, bytes(17 << 20)), ("__consumer_offsets", b"small")):
        producer.produce(name, value, on_delivery=lambda error, sent: errors.update({sent.topic(): error.code()}))
    assert producer.flush(TIMEOUT_S) == 0
    assert errors == {topic: KafkaError.MSG_SIZE_TOO_LARGE, "__consumer_offsets": KafkaError.TOPIC_EXCEPTION}, errors


def monitoring(cluster: Cluster) -> None:
    """A monitor finds the newest record through librdkafka, and a group's lag in the metrics."""
    topic, common = cluster.create_topic("monitored"), cluster.config()
    producer, admin = Producer(common | {"enable.idempotence": True}), AdminClient(common)
    for timestamp in (10, 30, 20):
        producer.produce(topic, b"value", timestamp=timestamp)
    assert producer.flush(TIMEOUT_S) == 0
    (newest,) = admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.max_timestamp()}).values()
    assert (newest.result(TIMEOUT_S).offset, newest.result().timestamp) == (1, 30)
    consumer = Consumer(common | {"group.id": 'a"b'})
    consumer.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False)
    consumer.close()

    def scrape() -> list[str]:
        return cluster.inspect("/v1/services/metrics").decode().splitlines()

    series = r'flotilla_topics_consumer_lag_records{topic="monitored",consumer_group="a\"b"} 2'
    wait_for("the group's lag", lambda: series in scrape())


CHECKS = [listeners, topic_ids, refused_records, monitoring]
