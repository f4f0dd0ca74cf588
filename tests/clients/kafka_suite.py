"""Runs kafka-python's integration tests against a cluster.

python kafka_suite.py FLOTILLA SOURCE [--port PORT] [PYTEST OPTION...]

SOURCE is kafka-python's unpacked source package. The tests in kafka.failures run and must fail, so that list can only shrink.
All others must pass, unless they skip themselves.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import types
from pathlib import Path
from unittest import mock

import pytest
from harness import security
from kafka_cluster import running_cluster
from left_out import expect_failures

# The release that the client infers from flotilla's versions. The suite skips the tests of later features.
KAFKA_VERSION = "3.1.0"

# The suite's tests of SASL and TLS start brokers of their own.
FILES = [f"test/integration/test_{name}_integration.py" for name in ("admin", "consumer", "producer")]


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests() -> None:
    """Supplies what the source package lacks: the package `test`, and its module that starts and stops brokers."""
    package = sys.modules["test"] = types.ModuleType("test")
    package.__path__ = [str(Path("test").resolve())]
    sys.modules["test.service"] = mock.Mock()


def pytest_collection_finish() -> None:
    """The suite has no settings for an external broker's TLS and login."""
    broker = sys.modules["test.integration.fixtures"].KafkaFixture
    enrich = broker._enrich_client_params
    broker._enrich_client_params = lambda *arguments, **defaults: enrich(*arguments, **defaults) | security.kafka_python()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    expect_failures(items, "kafka.failures")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("binary", type=Path)
    parser.add_argument("source", type=Path)
    parser.add_argument("--port", type=int, default=8830, help="the first of 30 ports")
    arguments, pytest_options = parser.parse_known_args()
    # The settings of the suite's own brokers.
    settings = ["services.kafka.default_partitions=4", "services.kafka.group_min_session_timeout_ms=1000"]
    with running_cluster(arguments.binary, arguments.port, *settings) as cluster:
        environment = cluster.client_environment() | {
            "KAFKA_URI": f"kafka://{cluster.address('kafka')}",
            "KAFKA_VERSION": KAFKA_VERSION,
            "KAFKA_ROOT": str(cluster.folder),
            "PYTHONPATH": str(Path(__file__).resolve().parent),
        }
        command = [sys.executable, "-m", "pytest", "--quiet", "--tb=short", "--timeout=120", "-W", "ignore", "--show-capture=no"]
        command += ["-o", "addopts=", "-o", "log_level=WARNING", "-p", "no:cacheprovider", "-p", "kafka_suite", *pytest_options, *FILES]
        return subprocess.run(command, cwd=arguments.source, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
