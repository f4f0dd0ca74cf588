"""A pytest plugin that gives kazoo's tests one node of flotilla, from the binary in FLOTILLA, in place of their own servers."""

import os
import sys
from unittest.mock import Mock

import harness
import pytest
from kazoo.client import KazooClient

# kazoo's harness imports these to make its servers' certificates.
sys.modules.update(jks=Mock(), OpenSSL=Mock())


class Server:
    """What kazoo's tests ask of a server."""

    running = True

    def __init__(self, cluster):
        self.cluster, self.address = cluster, cluster.address("zookeeper")

    def stop(self):
        self.cluster.nodes[1].stop()

    def run(self):
        self.cluster.nodes[1].restart()
        harness.wait_for("the node is back", self.cluster.is_ready)


class Ensemble(list):
    """kazoo replaces its servers after each class of tests. One node serves all here, and prints its own errors."""

    def terminate(self):
        pass

    def get_logs(self):
        return []


INITIALIZE = KazooClient.__init__


def initialize_with_login(client, *arguments, auth_data=(), **options):
    """The token comes in addition to the identities that a test chooses."""
    login = harness.security.kazoo()
    INITIALIZE(client, *arguments, auth_data={*login.pop("auth_data", ()), *auth_data}, **login, **options)


@pytest.fixture(autouse=True, scope="session")
def flotilla():
    with harness.Cluster(os.environ["FLOTILLA"], {"http": 9850, "peer": 9851, "zookeeper": 9852}, size=1) as cluster:
        cluster.start_test_nodes()
        cluster.log_in("zookeeper")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("kazoo.testing.harness.get_global_cluster", lambda: Ensemble([Server(cluster)]))
            patch.setattr(KazooClient, "__init__", initialize_with_login)
            yield
