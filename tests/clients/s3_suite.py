"""Runs ceph/s3-tests against a cluster that requires tokens.

S3_TESTS=CHECKOUT python s3_suite.py FLOTILLA [--port PORT] [--nodes COUNT] [PYTEST OPTION...]

No package registry has the suite, so S3_TESTS names a checkout of https://github.com/ceph/s3-tests at COMMIT. Without it,
the run is skipped. The tests in s3.left-out need a feature that flotilla lacks, and do not run. Those in s3.failures run
and must fail, so that list can only shrink. All others must pass.
"""

from __future__ import annotations

import argparse
import configparser
import os
import subprocess
import sys
from pathlib import Path

import botocore.httpsession
import pytest
from harness import Cluster, is_listening, security
from left_out import expect_failures, leave_out

COMMIT = "8f0ae7b404a3a2fcf7038bf1e6bf29544fe9b6a3"
HERE = Path(__file__).resolve().parent

# The suite's other files test IAM, STS, SNS and S3 Select.
FILES = ["s3tests/functional/test_s3.py", "s3tests/functional/test_headers.py"]

# The suite's marks for features that flotilla lacks.
LEFT_OUT_MARKS = {
    "bucket_encryption",
    "bucket_logging",
    "cloud_restore",
    "cloud_transition",
    "encryption",
    "lifecycle_transition",
    "sse_s3",
}

# The suite's tests of expiry sleep through days of this length, so they run only in the long rounds.
DAY_S = 5

# Every bucket and object has this owner.
OWNER = "flotilla"


def pytest_configure() -> None:
    # The suite passes verify=True, with which botocore trusts only its own bundle, whatever the environment says.
    if security.authority():
        botocore.httpsession.where = security.authority


@pytest.fixture(autouse=True)
def keep_content_length(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Over TLS, botocore sends its checksum in a trailer, and drops the Content-Length that this test has set."""
    if request.node.name == "test_object_create_bad_contentlength_empty":
        monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    marked = [item for item in items if any(mark.name in LEFT_OUT_MARKS for mark in item.iter_markers())]
    items[:] = [item for item in items if item not in marked]
    config.hook.pytest_deselected(items=marked)
    leave_out(config, items, "s3.left-out")
    expect_failures(items, "s3.failures")


def write_configuration(cluster: Cluster) -> Path:
    """Writes the suite's configuration. It demands a section for each of its users, also those of tests that do not run."""
    configuration = configparser.RawConfigParser()
    configuration["DEFAULT"] = {"host": "127.0.0.1", "port": str(cluster.port_of("s3")), "is_secure": str(bool(security.authority())), "ssl_verify": "True"}
    configuration["fixtures"] = {"bucket prefix": "suite-{random}-"}
    for section in ("s3 main", "s3 alt", "s3 tenant", "iam", "iam root", "iam alt root"):
        key = cluster.s3_key("create", section.replace(" ", "-"), "--role", "write", "--service", "s3")
        configuration[section] = {
            "access_key": key.id,
            "secret_key": key.secret,
            "user_id": OWNER,
            "display_name": OWNER,
            "email": "nobody@example.com",
            "tenant": "tenant",
            "api_name": "us-east-1",
            "lc_debug_interval": str(DAY_S),
        }
    path = cluster.folder / "s3tests.conf"
    with path.open("w", encoding="utf-8") as file:
        configuration.write(file)
    return path


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--port", type=int, default=8730, help="the first of 30 ports")
    parser.add_argument("--nodes", type=int, default=3)
    arguments, pytest_options = parser.parse_known_args()
    checkout = os.environ.get("S3_TESTS")
    if not checkout:
        print(f"s3-tests: skipped; set S3_TESTS to a checkout of https://github.com/ceph/s3-tests at {COMMIT}")
        return 0
    ports = {"http": arguments.port, "peer": arguments.port + 10, "s3": arguments.port + 20}
    with Cluster(arguments.binary, ports, arguments.nodes) as cluster:
        cluster.start_test_nodes([f"services.s3.lifecycle_day_ms={DAY_S * 1000}"], tokens="required")
        cluster.wait_until("the S3 port is open", lambda: is_listening(ports["s3"]))
        environment = cluster.client_environment() | {"S3TEST_CONF": str(write_configuration(cluster)), "PYTHONPATH": str(HERE)}
        environment |= {"AWS_ENDPOINT_URL": cluster.origin("s3"), "AWS_DEFAULT_REGION": "us-east-1"}
        command = [sys.executable, "-m", "pytest", "--quiet", "--tb=short", "--timeout=300", "-W", "ignore"]
        if os.environ.get("FLOTILLA_FULL_ROUNDS") != "1":
            command += ["-m", "not lifecycle_expiration"]
        command += ["-p", "no:cacheprovider", "-p", "s3_suite", *pytest_options, *FILES]
        return subprocess.run(command, cwd=checkout, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
