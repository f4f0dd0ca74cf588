"""The two systems that store log lines: three flotilla nodes, and rsyslog with one file that grep searches."""

from __future__ import annotations

import json
import os
import subprocess
import urllib.parse
from enum import Enum
from typing import Protocol

from comparison.cluster import CLIENT, HTTP, NODES, Cluster
from comparison.load import Connection
from comparison.rounds import Readings
from storage import APPENDS_PER_SEAL, flotilla_sizes, single_copy_sizes

PADDING = b"padding"


class LogStore(Protocol):
    """A running system. Searches return messages without their headers, the newest first."""

    cluster: Cluster

    def port(self, sender: int, is_relp: bool) -> int: ...

    def wait_until_ready(self) -> None: ...

    def has_received(self, lines: int, last_words: list[str]) -> bool:
        """Whether all lines are readable. Each sender's last line has one of the words."""

    def find_all(self, word: str) -> list[bytes]: ...

    def find_last(self, word: str, lines: int) -> list[bytes]: ...

    def export(self) -> list[bytes]:
        """All messages, the oldest first."""

    def sizes(self, lines: int) -> Readings: ...


class FlotillaLogs:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.http_port = cluster, cluster.options.port + HTTP
        cluster.start_flotilla({"syslog": CLIENT})
        self.wait_until_ready()

    def port(self, sender: int, is_relp: bool) -> int:
        return self.cluster.port + sender % NODES

    def wait_until_ready(self) -> None:
        for node in range(NODES):
            self.cluster.wait_for(self.http_port + node, lambda connection: connection.get_text("/v1/logs?until=2001-01-01T00:00:00Z"))
            self.cluster.wait_for(self.port(node, False), lambda _: None)

    def has_received(self, lines: int, last_words: list[str]) -> bool:
        """Asks the counters first, because repeated searches would slow the nodes down. So would sorting the backlog by time."""
        with Connection(self.http_port) as connection:
            senders = json.loads(connection.get_text("/v1/logs/senders"))["senders"]
        return sum(sender["accepted"] for sender in senders) >= lines and all(self.find_last(word, 1, time="arrival") for word in last_words)

    def find_all(self, word: str) -> list[bytes]:
        return self.find_last(word, 1000)

    def find_last(self, word: str, lines: int, **parameters: str) -> list[bytes]:
        found: list[bytes] = []
        query: dict[str, object] = {"q": word, "backward": "true", **parameters}
        with Connection(self.http_port) as connection:
            while True:
                page = json.loads(connection.get_text("/v1/logs?" + urllib.parse.urlencode(query | {"limit": lines - len(found)})))
                found += (line["message"].encode() for line in page["lines"])
                if page["is_complete"] or len(found) == lines:
                    return found
                query["cursor"] = page["cursor"]

    def export(self) -> list[bytes]:
        with Connection(self.http_port) as connection:
            messages = (line.split(b" ", 4)[4] for line in connection.get_bytes("/v1/logs/export").splitlines())
            return [message for message in messages if message != PADDING]

    def sizes(self, lines: int) -> Readings:
        with Connection(self.http_port) as connection:
            for _ in range(APPENDS_PER_SEAL):
                connection.post("/v1/logs", "content-type: text/plain\r\n", PADDING)
        return flotilla_sizes(self.cluster, "line", lines)


class RsyslogBatching(Enum):
    """Parameters of the main queue and of omfile. rsyslog syncs whenever its buffer is full or a batch ends."""

    DEFAULT = ('queue.type="FixedArray"', "")
    LARGE = ('queue.dequeueBatchSize="8192"', 'ioBufferSize="2m"')
    # Without a queue, it writes and syncs each line before it acknowledges that line.
    NONE = ('queue.type="Direct"', "")


class Rsyslog:
    def __init__(self, cluster: Cluster, batching: RsyslogBatching) -> None:
        queue_parameters, file_parameters = batching.value
        self.cluster, self.file = cluster, cluster.folder / "lines" / "all.log"
        self.counted_bytes = self.counted_lines = 0
        self.file.parent.mkdir()
        self.file.touch()
        (cluster.folder / "rsyslog.conf").write_text(f"""
            global(workDirectory="{cluster.folder}")
            main_queue({queue_parameters})
            module(load="imptcp")
            module(load="imrelp")
            input(type="imptcp" address="127.0.0.1" port="{self.port(0, False)}")
            input(type="imrelp" address="127.0.0.1" port="{self.port(0, True)}")
            if $inputname != "rsyslogd" then action(type="omfile" file="{self.file}" sync="on" {file_parameters})
        """)
        cluster.start(cluster.options.rsyslogd, "-n", "-iNONE", "-f", str(cluster.folder / "rsyslog.conf"))
        self.wait_until_ready()

    def port(self, sender: int, is_relp: bool) -> int:
        return self.cluster.port + is_relp

    def wait_until_ready(self) -> None:
        for is_relp in False, True:
            self.cluster.wait_for(self.port(0, is_relp), lambda _: None)

    def has_received(self, lines: int, last_words: list[str]) -> bool:
        with self.file.open("rb") as file:
            file.seek(self.counted_bytes)
            added = file.read()
        self.counted_bytes += len(added)
        self.counted_lines += added.count(b"\n")
        return self.counted_lines >= lines

    def find_all(self, word: str) -> list[bytes]:
        return self.run(f"grep -F {word} {self.file.name}")[::-1]

    def find_last(self, word: str, lines: int) -> list[bytes]:
        return self.run(f"tac {self.file.name} | grep -F -m {lines} {word}")

    def run(self, command: str) -> list[bytes]:
        environment = os.environ | {"LC_ALL": "C"}
        return self.messages(
            subprocess.run(command, shell=True, check=True, cwd=self.file.parent, env=environment, capture_output=True).stdout
        )

    def export(self) -> list[bytes]:
        return self.messages(self.file.read_bytes())

    def sizes(self, lines: int) -> Readings:
        return single_copy_sizes(self.file.parent, "line", lines)

    @staticmethod
    def messages(text: bytes) -> list[bytes]:
        return [line.split(b" ", 3)[3] for line in text.splitlines()]
