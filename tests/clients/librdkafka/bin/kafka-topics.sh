#!/usr/bin/env python
"""Stands in for Kafka's kafka-topics.sh, as far as librdkafka's tests use it. They pass the brokers as `--zookeeper`."""

import argparse
import os
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

parser = argparse.ArgumentParser(description=__doc__)
for action in ("--create", "--alter", "--delete"):
    parser.add_argument(action, action="store_true")
parser.add_argument("--zookeeper", required=True)
parser.add_argument("--topic", required=True)
parser.add_argument("--partitions", type=int)
parser.add_argument("--replication-factor", type=int)
parser.add_argument("--config", action="append", default=[])
arguments = parser.parse_args()

login = dict(line.split("=", 1) for line in Path(os.environ["RDKAFKA_TEST_CONF"]).read_text().splitlines())
admin, topic = AdminClient(login | {"bootstrap.servers": arguments.zookeeper}), arguments.topic
if arguments.create:
    config = dict(setting.split("=", 1) for setting in arguments.config)
    results = admin.create_topics([NewTopic(topic, arguments.partitions, arguments.replication_factor, config=config)])
elif arguments.alter:
    results = admin.create_partitions([NewPartitions(topic, arguments.partitions)])
else:
    results = admin.delete_topics([topic])
results[topic].result()
