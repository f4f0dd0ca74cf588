"""Lifecycle rules with short days, while each of three nodes is killed or paused in turn.

python s3_expiry.py FLOTILLA [--port PORT]

Each key gets a draft, which a rule expires, and about a day later its final text, which no rule covers. In the end
exactly the final texts remain, with and without versioning.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product
from pathlib import Path
from threading import Event
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from harness import Cluster, retry

DAY_S = 1
WRITERS = 8
PAUSE_S = 8
BUCKETS = ["plain", "versioned"]
DRAFTS = {"Tag": {"Key": "state", "Value": "draft"}}
RULES = [
    {"Status": "Enabled", "Filter": DRAFTS, "Expiration": {"Days": 1}},
    {
        "Status": "Enabled",
        "Filter": {},
        "Expiration": {"ExpiredObjectDeleteMarker": True},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
    },
]


class Application:
    """Writes through random nodes, and remembers what must remain."""

    def __init__(self, cluster: Cluster) -> None:
        key = (
            cluster.s3_key("create", "app", "--role=write", "--service=s3") if cluster.admin_token() else ("any", "any")
        )
        session = boto3.Session(*key, region_name="us-east-1")
        config = Config(retries={"total_max_attempts": 1})
        self.clients = [
            session.client("s3", endpoint_url=cluster.origin("s3", node), config=config) for node in cluster.ids
        ]
        self.finals: dict[str, set[str]] = {bucket: set() for bucket in BUCKETS}
        self.stopping = Event()

    def call(self, operation: str, **arguments: Any) -> Any:
        return retry(lambda: getattr(random.choice(self.clients), operation)(**arguments), Exception)

    def write(self, bucket: str) -> None:
        while not self.stopping.is_set():
            key = random.randbytes(8).hex()
            place = {"Bucket": bucket, "Key": key}
            try:
                random.choice(self.clients).put_object(**place, Body=b"d" * 5000, Tagging="state=draft")
            except (BotoCoreError, ClientError):
                # The draft may still arrive, and would replace a final text.
                continue
            time.sleep(DAY_S * random.uniform(0.9, 1.4))
            if random.random() < 0.7:
                self.call("put_object", **place, Body=key * 300)
                self.finals[bucket].add(key)

    def has_only_finals(self, bucket: str) -> bool:
        pages = self.clients[0].get_paginator("list_object_versions").paginate(Bucket=bucket)
        listing = retry(pages.build_full_result, Exception)
        entries = listing.get("Versions", []) + listing.get("DeleteMarkers", [])
        return all(entry["IsLatest"] and entry["Key"] in self.finals[bucket] for entry in entries)


def inject_faults(cluster: Cluster) -> None:
    for node in cluster.nodes.values():
        time.sleep(3 * DAY_S)
        node.send_signal(signal.SIGSTOP)
        time.sleep(PAUSE_S)
        node.send_signal(signal.SIGCONT)
    for node in cluster.nodes.values():
        time.sleep(3 * DAY_S)
        node.stop()
        node.restart()
        cluster.wait_until("all nodes are ready", cluster.is_ready)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--port", type=int, default=8700, help="the first of 23 ports")
    options = parser.parse_args()
    with Cluster(options.binary, {"http": options.port, "peer": options.port + 10, "s3": options.port + 20}) as cluster:
        environment = cluster.client_environment()
        os.environ.clear()
        os.environ.update(environment)
        cluster.start_test_nodes([f"services.s3.lifecycle_day_ms={DAY_S * 1000}", "chunks.grace_ms=2000"])
        application = Application(cluster)

        def set_rules() -> None:
            """At every node, because a node learns of another's rules only once a minute."""
            for client, bucket in product(application.clients, BUCKETS):
                put = client.put_bucket_lifecycle_configuration
                retry(partial(put, Bucket=bucket, LifecycleConfiguration={"Rules": RULES}), Exception)

        for bucket in BUCKETS:
            cluster.command("file", "create", bucket)
        application.call("put_bucket_versioning", Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
        set_rules()
        with ThreadPoolExecutor(WRITERS * len(BUCKETS)) as pool:
            writers = pool.map(application.write, BUCKETS * WRITERS)
            try:
                inject_faults(cluster)
            finally:
                application.stopping.set()
            list(writers)
        set_rules()
        for bucket, keys in application.finals.items():
            cluster.wait_until("all else has expired", partial(application.has_only_finals, bucket))
            for key in keys:
                assert application.call("get_object", Bucket=bucket, Key=key)["Body"].read() == key.encode() * 300, key
            print(f"{bucket}: exactly the {len(keys)} final texts remain")


if __name__ == "__main__":
    main()
