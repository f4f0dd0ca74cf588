"""Functions are the same at all nodes, and their payloads are those of Redis.

python redis_functions.py REDIS_SERVER PORT...
"""

import socket
import sys

import redis
from harness import Sandbox, security


def library(version):
    return f"#!lua name=versions\nredis.register_function('version', function() return {version} end)"


def check_replacement_reaches_every_node(nodes):
    for version, node in enumerate(nodes * 3):
        node.function_load(library(version), replace=True)
        assert [other.fcall("version", 0) for other in nodes] == [version] * len(nodes)


def check_aborted_transaction_loads_nothing(nodes):
    before = nodes[0].fcall("version", 0)
    with nodes[0].pipeline() as transaction:
        transaction.watch("guard")
        nodes[-1].incr("guard")
        transaction.multi()
        try:
            transaction.function_load(library(-1), replace=True).execute()
        except redis.WatchError:
            nodes[0].delete("guard")
    assert nodes[0].fcall("version", 0) == before


def check_payloads(ours, theirs):
    for version, (source, target) in enumerate([(ours, theirs), (theirs, ours)]):
        # Redis compresses the padding.
        source.function_load(library(version) + " " * 1000, replace=True)
        target.function_restore(source.function_dump(), "REPLACE")
        assert target.fcall("version", 0) == version


def main(redis_server, *ports):
    nodes = [redis.Redis("127.0.0.1", int(port), db=10, **security.redis_py()) for port in ports]
    check_replacement_reaches_every_node(nodes)
    check_aborted_transaction_loads_nothing(nodes)
    assert nodes[0].eval("return server == redis", 0) == 1
    with Sandbox() as sandbox:
        path = f"{sandbox.folder}/redis.sock"
        sandbox.start(redis_server, "--port", "0", "--unixsocket", path, "--dir", sandbox.folder, cwd=None)
        sandbox.wait_until("redis-server listens", lambda: socket.socket(socket.AF_UNIX).connect_ex(path) == 0)
        check_payloads(nodes[0], redis.Redis(unix_socket_path=path))
    nodes[0].function_delete("versions")
    assert not any(node.function_list("versions") for node in nodes)
    print("redis: functions are the same at all nodes, and move to and from Redis")


main(*sys.argv[1:])
