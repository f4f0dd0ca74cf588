"""Real processes for the tests in tests/clients and the benchmarks in bench: clusters, other servers, waiting and plain HTTP.

A folder of scripts imports this package through a symbolic link named `harness`. It needs only the standard library.
"""

from . import security
from .cluster import Cluster, S3Key
from .network import fetch, free_port, is_listening, is_ok, request
from .processes import Process, Sandbox, cpu_seconds, installed
from .relay import RelayedCluster
from .tunnel import tls_tunnel
from .wait import TIMEOUT_S, retry, wait_for

__all__ = [
    "TIMEOUT_S",
    "Cluster",
    "Process",
    "RelayedCluster",
    "S3Key",
    "Sandbox",
    "cpu_seconds",
    "fetch",
    "free_port",
    "installed",
    "is_listening",
    "is_ok",
    "request",
    "retry",
    "security",
    "tls_tunnel",
    "wait_for",
]
