"""Each feature of the store works through the Python client that openapi-generator generates."""

import os

import flotilla as f

BYTES = bytes(range(256))


def connect(token):
    return f.DefaultApi(f.ApiClient(f.Configuration(host=os.environ["FLOTILLA_URL"], access_token=token)))


def error(operation, *path, **arguments):
    try:
        operation(*path, **arguments)
    except f.ApiException as exception:
        return exception.data.code
    raise AssertionError("the request succeeded")


api = connect(os.environ["FLOTILLA_TOKEN"])

key = "gen/ä ?#%+/../b"
for content in [b"", BYTES]:
    tag = api.put_with_http_info(key, content).headers["etag"]
    assert api.get(key) == content
api.append(key, b"more", if_match=tag)
assert error(api.delete, key, if_match=tag) == "version_mismatch"

puts = [f.Operation(op="put", key=f"gen/scan/{name}", value=name) for name in "ab"]
assert [result.status for result in api.batch(f.Batch(operations=puts)).answers] == [201, 201]
cursor = api.list(prefix="gen/scan/", limit=1, keys_only=True).cursor
assert [found.value for found in api.list(prefix="gen/scan/", cursor=cursor).keys] == ["b"]

actions = [f.Action(op="get", key="gen/scan/a"), f.Action(op="put", key="gen/txn", value="1")]
done = api.transact(f.Transaction(var_if=[f.Condition(key="gen/txn", exists=False)], then=actions))
assert done.held and done.results[0].value == "a" and done.results[1] is None

lease = api.grant_lease(ttl=600_000).lease
api.put("gen/leased", b"v", lease=lease, if_lease=lease)
api.keep_lease_alive(lease)
api.revoke_lease(lease)
assert error(api.put, "gen/leased", b"v", if_lease=lease) == "lease_ended"

token = api.watch(prefix="gen/jobs/", wait=0).token
job = api.put_next("gen/jobs/", BYTES, ttl=600_000)
assert [change.key for change in api.watch(prefix="gen/jobs/", var_from=token, wait=60_000).changes] == [job.key]

reader = connect(api.create_token(f.TokenRequest(name="gen", role="read")).token)
assert error(reader.delete, key) == "forbidden"
assert api.status().groups and api.cluster().nodes and api.map().groups and api.list_spaces().spaces and api.list_tokens().tokens
print("openapi-generator, Python: ok")
