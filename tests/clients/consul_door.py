"""Points py-consul's tests at flotilla; its own fixtures would start Consul in Docker for each test."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple
from urllib.parse import quote

import consul.std
import pytest
import requests
from harness import security
from left_out import leave_out, repeat_timed

PORT = 8501
VERSION = "1.21.0"


class Instance(NamedTuple):
    """Replaces the suite's fixture, without a container."""

    container: None
    port: int
    version: str


def send_request(method: str, path: str, **more: Any) -> requests.Response:
    answer = requests.request(method, f"{security.scheme()}://127.0.0.1:{PORT}/v1/{path}", headers=security.bearer(), timeout=30, **more)
    answer.raise_for_status()
    return answer


def clear() -> None:
    """Resets the state to that of a newly started Consul."""
    send_request("DELETE", "kv/?recurse")
    for session in send_request("GET", "session/list").json():
        send_request("PUT", f"session/destroy/{session['ID']}")
    for service in send_request("GET", "agent/services").json():
        send_request("PUT", f"agent/service/deregister/{quote(service, safe='')}")
    for check in send_request("GET", "agent/checks").json():
        send_request("PUT", f"agent/check/deregister/{quote(check, safe='')}")
    for node in send_request("GET", "catalog/nodes").json():
        if node["Node"] != "flotilla":
            send_request("PUT", "catalog/deregister", json={"Node": node["Node"]})


@pytest.fixture(autouse=True)
def send_token_everywhere(monkeypatch: pytest.MonkeyPatch) -> None:
    """py-consul omits its token from transactions, status and some other calls, so its session gets the header."""
    connect = consul.std.Consul.http_connect

    def connect_with_token(*arguments: Any) -> Any:
        http = connect(*arguments)
        http.session.headers["X-Consul-Token"] = security.token()
        return http

    monkeypatch.setattr(consul.std.Consul, "http_connect", connect_with_token)


@pytest.fixture
def consul_instance() -> Iterator[Instance]:
    clear()
    yield Instance(None, PORT, VERSION)


@pytest.fixture
def consul_port(consul_instance: Instance) -> tuple[int, str]:
    return consul_instance.port, consul_instance.version


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    leave_out(config, items, "consul.left-out")
    repeat_timed(items, ["test_health_service", "test_health_state", "test_service_multi_check"])
