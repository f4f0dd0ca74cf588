"""The client that openapi-python-client generates has every operation, and each feature of the store works through it."""

import base64
import importlib
import json
import os
import pkgutil
import time

from flotilla_client import AuthenticatedClient, Client, api, models as m
from flotilla_client.types import File

URL = os.environ["FLOTILLA_URL"]
BYTES = bytes(range(256))
admin = AuthenticatedClient(URL, token=os.environ["FLOTILLA_TOKEN"])
# The node's operations are in the package `default`, a service's in the package of its name.
operations = {
    module.name.rpartition(".")[2]: importlib.import_module(module.name)
    for module in pkgutil.walk_packages(api.__path__, f"{api.__name__}.")
    if not module.ispkg
}


def send(operation, *path, client=admin, **arguments):
    return operations[operation].sync_detailed(*path, client=client, **arguments)


def call(operation, *path, **arguments):
    response = send(operation, *path, **arguments)
    assert response.status_code < 300, (operation, response.content)
    return response.parsed


def error(operation, *path, **arguments):
    problem = send(operation, *path, **arguments).parsed
    assert isinstance(problem, m.Problem), (operation, problem)
    return problem.code


def value(key):
    return call("get", key).payload.read()


def await_removal(key):
    deadline = time.monotonic() + 60
    while send("head", key).status_code != 404:
        assert time.monotonic() < deadline, f"{key} is still there"
        time.sleep(0.05)


def test_no_operation_is_skipped():
    with open("openapi.json") as file:
        assert len(operations) == sum(map(len, json.load(file)["paths"].values()))


def test_keys_and_conditions():
    for key in ["py/a/b", "py//../c", "py/ä ?#%+&{x}"]:
        for content in [BYTES, b""]:
            call("put", key, body=File(content))
            assert value(key) == content
        assert [found.key for found in call("list_", prefix=key).keys] == [key]
    tag = send("put", "py/cas", body=File(b"a"), if_none_match="*").headers["etag"]
    assert send("get", "py/cas", if_none_match=tag).status_code == 304
    for _ in range(2):
        call("append", "py/cas", body=File(b"b"), idempotency_key="py-1")
    assert value("py/cas") == b"ab"
    assert error("delete", "py/cas", if_match=tag) == m.ProblemCode.VERSION_MISMATCH
    call("delete", "py/cas", if_match='"2"')
    assert error("get", "py/cas") == m.ProblemCode.NOT_FOUND


def test_batches_and_scans():
    puts = [m.Operation(op=m.OperationOp.PUT, key=f"py/scan/{n}", value=str(n)) for n in range(3)]
    key, content = (base64.b64encode(part).decode() for part in (b"py/scan/\xff", BYTES))
    puts.append(m.Operation(op=m.OperationOp.CAS, key=key, value=content, b64=True, version=0))
    assert [result.status for result in call("batch", body=m.Batch(puts)).answers] == [201] * 4
    first = call("list_", prefix="py/scan/", limit=3, keys_only=True)
    last = call("list_", prefix="py/scan/", cursor=first.cursor)
    assert len(first.keys) == 3 and last.cursor is None
    assert [(found.b64, found.value) for found in last.keys] == [(True, content)]


def test_transactions():
    once = m.Transaction(
        if_=[m.Condition(key="py/txn", exists=False)],
        then=[m.Action(op=m.ActionOp.PUT, key="py/txn", value="1", ttl=600_000)],
        else_=[m.Action(op=m.ActionOp.GET, key="py/txn")],
    )
    first, second = call("transact", body=once), call("transact", body=once)
    assert (first.held, first.results, second.held, second.results[0].value) == (True, [None], False, "1")


def test_leases_and_ttls():
    call("put", "py/ttl", body=File(b"v"), ttl=1)
    lease = call("grant_lease", ttl=600_000, near="py/leased").lease
    call("put", "py/leased", body=File(b"v"), lease=lease, if_lease=lease)
    assert call("keep_lease_alive", lease).ttl_ms == 600_000
    call("revoke_lease", lease)
    assert error("put", "py/leased", body=File(b"v"), if_lease=lease) == m.ProblemCode.LEASE_ENDED
    await_removal("py/leased")
    await_removal("py/ttl")


def test_sequences_and_watches():
    token = call("watch", prefix="py/jobs/", wait=0).token
    call("raise_sequence", body=m.SequenceRaise(prefix="py/jobs/", last=5_000_000_000))
    job = call("put_next", "py/jobs/", body=File(BYTES))
    assert job.number == 5_000_000_001 and value(job.key) == BYTES
    changes = call("watch", prefix="py/jobs/", from_=token, wait=60_000).changes
    assert [(change.type_, change.key) for change in changes] == [(m.ChangeType.PUT, job.key)]


def test_spaces_and_tokens():
    call("add_space", body=m.SpaceRequest(name="py", keys_max=10))
    call("set_space", "py", body=m.SpaceChange(keys_max=None))
    made = call("create_token", body=m.TokenRequest(name="py", role=m.TokenRequestRole.WRITE, keys=["py"]))
    limited = AuthenticatedClient(URL, token=made.token)
    call("put_in_space", "py", "a/b", body=File(BYTES), client=limited)
    assert call("get_in_space", "py", "a/b", client=limited).payload.read() == BYTES
    assert error("get", "py/txn", client=limited) == m.ProblemCode.FORBIDDEN
    assert error("get", "py/txn", client=Client(URL)) == m.ProblemCode.UNAUTHORIZED
    call("revoke_token", "py")


def test_services():
    call("registry_register", "web", "w1", body=m.RegistryRegistrationInput(address="127.0.0.1", port=80, tags=["a"]))
    call("registry_put_check", "web", "w1", "alive", body=m.RegistryPutCheckBodyInput(ttl_ms=60_000))
    assert list(call("registry_get_instance", "web", "w1").checks.additional_keys) == ["alive"]
    assert [found.port for found in call("registry_list_instances", "web", tag="a")] == [80]
    assert send("registry_get_instance", "web", "w2").parsed.code == "not_found"
    call("work_submit_tasks", "py", body=[m.WorkOrderInput(name="t", kind="program", what={"command": ["true"]})])
    assert call("work_get_task", "py", "t").state == "waiting"
    target = m.ScheduleTargetInput(program=m.ScheduleProgramInput(command=["true"]))
    call("schedule_put", "py", body=m.ScheduleDefinitionInput(when=m.ScheduleWhenInput(cron="@yearly"), do=target))
    assert call("schedule_get", "py").schedule.do.program.command == ["true"]
    job = call("mapreduce_submit_job", body=m.MapreduceJobInput(map_="words", input_=["/in"], output="/out"))
    assert call("mapreduce_get_job", job.id).job.map_ == "words"


def test_every_response_without_arguments_is_parsed():
    with open("openapi.json") as file:
        paths = json.load(file)["paths"]
    names = {name.replace("_", ""): name for name in operations}
    for path, methods in paths.items():
        responses = methods.get("get", {}).get("responses", {})
        is_stream = path.endswith("/watch") or "101" in responses or "text/event-stream" in responses.get("200", {}).get("content", {})
        has_required = any(parameter.get("required") for parameter in methods.get("get", {}).get("parameters", []))
        # These need a key, a cursor or a selector in the query, although their description does not say so.
        needs_query = path.startswith("/keys/") or path in ("/v1/logs/rows", "/v1/metrics/api/v1/series")
        if responses and not has_required and not is_stream and not needs_query:
            assert call(names[methods["get"]["operationId"].lower()]) is not None, path


for name, test in list(globals().items()):
    if name.startswith("test_"):
        test()
print("openapi-python-client: ok")
