"""Every command replies as Redis 7.0 does, in RESP2 and RESP3: the same types and, where they are determined, the same values.

python replies.py PORT REDIS_SERVER

Sends the commands of replies.txt to flotilla and to a redis-server that it starts, and compares the replies.
"""

import shlex
import socket
import subprocess
import sys
from pathlib import Path

from harness import TIMEOUT_S, Sandbox, security

END = "end of the line"


class Connection:
    def __init__(self, connection):
        self.socket = connection
        self.socket.settimeout(TIMEOUT_S)
        self.reader = self.socket.makefile("r", encoding="latin-1", newline="\r\n")

    def read(self):
        """The next reply as (type, content). RESP3's maps and sets are sorted, because they have no order."""
        line = self.reader.readline()
        kind, text = line[0], line[1:-2]
        if kind in "$=" and text != "-1":
            return kind, self.reader.read(int(text) + 2)[:-2]
        if kind in "*~>%" and text != "-1":
            items = [("pair", [self.read(), self.read()]) if kind == "%" else self.read() for _ in range(int(text))]
            return kind, sorted(items, key=repr) if kind in "~%" else items
        # Of an error only the code counts.
        return kind, text.split()[0] if kind == "-" else text

    def call(self, line):
        """All replies to a line of commands, with those that were pushed."""
        for command in [*line.split(" ; "), f"PING '{END}'"]:
            words = shlex.split(command.replace("<LF>", "\n").replace("<PASSWORD>", security.token() or "x"))
            self.socket.sendall((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
        replies = []
        while END not in repr(reply := self.read()):
            replies.append(reply)
        return "replies", replies


def in_any_order(reply):
    kind, content = reply
    return (kind, sorted(map(in_any_order, content), key=repr)) if isinstance(content, list) else reply


def types(reply):
    kind, content = reply
    if isinstance(content, list):
        return kind, [types(item) for item in content]
    return reply if kind == "-" or reply in [("$", "-1"), ("*", "-1")] else kind


def outer_type(reply):
    return [kind for kind, _ in reply[1]]


COMPARISONS = {"any-order:": in_any_order, "types:": types, "outer-type:": outer_type}


def differences(ours, theirs, protocol, lines):
    for line in ["AUTH default <PASSWORD>", f"types: HELLO {protocol}", "SELECT 10", "FLUSHDB", *lines]:
        prefix, _, rest = line.partition(" ")
        compared, commands = (COMPARISONS[prefix], rest) if prefix in COMPARISONS else (lambda reply: reply, line)
        got, expected = compared(ours.call(commands)), compared(theirs.call(commands))
        if got != expected:
            yield f"RESP{protocol}: {line}\n  flotilla: {got}\n  Redis:    {expected}"


def main(port, redis_server):
    text = Path(__file__).with_name("replies.txt").read_text(encoding="utf-8")
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    with Sandbox() as sandbox:
        path = f"{sandbox.folder}/redis.sock"
        sandbox.start(redis_server, "--port", "0", "--unixsocket", path, "--dir", sandbox.folder, "--requirepass", security.token() or "", cwd=None)
        sandbox.wait_until("redis-server listens", lambda: socket.socket(socket.AF_UNIX).connect_ex(path) == 0)
        ours, theirs = Connection(security.connect("127.0.0.1", port)), Connection(socket.socket(socket.AF_UNIX))
        theirs.socket.connect(path)
        found = [each for protocol in [2, 3] for each in differences(ours, theirs, protocol, lines)]
    _, [(_, names)] = ours.call("COMMAND LIST")
    commands = [command.split() for line in lines for command in line.split(" ; ")]
    # QUIT would end the connection, and FLUSHALL the other tests. A Redis that holds data has no SENTINEL.
    covered = {words[words[0] in COMPARISONS].lower() for words in commands} | {"quit", "flushall", "sentinel"}
    # Only flotilla has it; redis_migration.py covers it.
    covered.add("stagekey")
    # Redis 7.0 lacks the commands for the expiry of hash fields, whose replies are recorded from Valkey.
    recorded = (Path(__file__).resolve().parents[1] / "e2e/redis/redis_events.txt").read_text(encoding="utf-8")
    covered |= {line.split()[0] for line in recorded.splitlines() if " fields " in line}
    found += [f"replies.txt lacks {name}" for _, name in names if name not in covered]
    if found:
        sys.exit("\n".join(found))
    print(f"redis: {len(commands)} commands reply as Redis does, in RESP2 and RESP3")


version = subprocess.check_output([sys.argv[2], "--version"], text=True)
if " v=7.0." in version:
    main(int(sys.argv[1]), sys.argv[2])
else:
    print(f"redis: skipped the comparison of replies, which needs Redis 7.0 and not {version.strip()}")
