#!/usr/bin/env python3
"""A Raft node for the raft-* workloads and lin-kv. It is correct unless its last argument names a flaw."""

import copy
import json
import os
import random
import select
import sys
import time
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

Json = dict[str, Any]

FLAW = sys.argv[-1]
HEARTBEAT_SECONDS = 0.05
ELECTION_SECONDS = 0.25
SNAPSHOT_ENTRIES = 10


@dataclass
class StateMachine:
    applied: int = 0
    last: str | None = None
    values: dict[str, int] = field(default_factory=dict)
    sessions: dict[str, tuple[int, Json]] = field(default_factory=dict)

    def apply(self, request: Json) -> Json:
        client = request.get("client")
        if client is None or FLAW == "no-sessions":
            return self.execute(request)
        if client not in self.sessions or self.sessions[client][0] < request["sequence"]:
            self.sessions[client] = (request["sequence"], self.execute(request))
        return self.sessions[client][1]

    def execute(self, request: Json) -> Json:
        """Returns the fields of the reply."""
        kind, key = request["type"], str(request.get("key"))
        if kind == "no-op":
            return {}
        if kind == "propose":
            previous, self.last = self.last, request["command"]
            self.applied += 1
            return {"position": self.applied, "previous": previous}
        if kind != "write" and key not in self.values:
            return error(20)
        if kind == "read":
            return {"value": self.values[key]}
        if kind == "cas" and self.values[key] != request["from"]:
            return error(22)
        self.values[key] = request["to" if kind == "cas" else "value"]
        return {}


@dataclass
class DurableState:
    term: int = 0
    vote: str | None = None
    snapshot: Json = field(default_factory=dict)
    snapshot_index: int = 0
    # log[0] stands for the snapshot's last entry.
    log: list[Json] = field(default_factory=lambda: [{"term": 0}])

    def last_index(self) -> int:
        return self.snapshot_index + len(self.log) - 1

    def recency(self) -> list[int]:
        return [self.log[-1]["term"], self.last_index()]

    def entry(self, index: int) -> Json:
        return self.log[index - self.snapshot_index]

    def after(self, index: int) -> list[Json]:
        return self.log[index - self.snapshot_index + 1 :]

    def has(self, index: int, term: int) -> bool:
        return index < self.snapshot_index or (index <= self.last_index() and self.entry(index)["term"] == term)

    def compact(self, index: int, term: int, snapshot: Json) -> None:
        self.log = [{"term": term}, *(self.after(index) if self.has(index, term) else [])]
        self.snapshot, self.snapshot_index = snapshot, index


class Node:
    def __init__(self, init: Json) -> None:
        self.name: str = init["node_id"]
        self.peers: list[str] = [name for name in init["node_ids"] if name != self.name]
        self.majority = len(init["node_ids"]) // 2 + 1
        self.file = Path(init["data_dir"], "state") if "data_dir" in init and FLAW != "no-disk" else None
        self.saved = self.file.read_text() if self.file and self.file.exists() else "{}"
        self.state = DurableState(**json.loads(self.saved))
        if FLAW == "log-not-saved":
            self.state = DurableState(self.state.term, self.state.vote)
        if FLAW == "sessions-not-saved":
            self.state.snapshot.pop("sessions", None)
        self.role = "follower"
        self.votes: set[str] = set()
        self.next_index: dict[str, int] = {}
        self.match_index: dict[str, int] = {}
        self.waiting: dict[int, Json] = {}
        self.outbox: list[Json] = []
        self.load_snapshot()
        self.postpone_election()

    def load_snapshot(self) -> None:
        self.machine = StateMachine(**copy.deepcopy(self.state.snapshot))
        self.commit_index = self.state.snapshot_index

    def postpone_election(self) -> None:
        self.deadline = time.monotonic() + ELECTION_SECONDS * random.uniform(1, 2)

    def send(self, dest: str, **body: object) -> None:
        self.outbox.append({"src": self.name, "dest": dest, "body": {"term": self.state.term, **body}})

    def reply(self, request: Json, fields: Json) -> None:
        body = {"type": request["body"]["type"] + "_ok", "in_reply_to": request["body"]["msg_id"], **fields}
        self.outbox.append({"src": self.name, "dest": request["src"], "body": body})

    def flush(self) -> None:
        """Saves before it sends. The workbench kills processes, not machines, so this skips fsync."""
        if self.file and (text := json.dumps(vars(self.state))) != self.saved:
            self.file.with_suffix(".new").write_text(text)
            self.file.with_suffix(".new").replace(self.file)
            self.saved = text
        print("".join(json.dumps(message) + "\n" for message in self.outbox), end="", flush=True)
        self.outbox.clear()

    def tick(self) -> None:
        if time.monotonic() < self.deadline:
            return
        if self.role == "leader":
            self.deadline = time.monotonic() + HEARTBEAT_SECONDS
            for peer in self.peers:
                self.replicate(peer)
            return
        self.postpone_election()
        if FLAW == "one-candidate" and self.name != "n0":
            return
        self.state.term += 1
        self.role, self.state.vote, self.votes = "candidate", self.name, set()
        for peer in self.peers:
            self.send(peer, type="request_vote", recency=self.state.recency())
        self.on_vote(self.name, {})

    def handle(self, message: Json) -> None:
        sender, body = message["src"], message["body"]
        if sender not in self.peers:
            self.serve(message)
            return
        if body["term"] > self.state.term:
            if self.role == "leader":
                self.postpone_election()
            self.role, self.state.term, self.state.vote = "follower", body["term"], None
            while self.waiting:
                self.reply(self.waiting.popitem()[1], error(13))
        if body["term"] < self.state.term:
            self.send(sender, type="newer_term")
        elif body["type"] != "newer_term":
            getattr(self, "on_" + body["type"])(sender, body)

    def serve(self, request: Json) -> None:
        kind = request["body"]["type"]
        if kind == "status":
            progress = {"applied": self.machine.applied, "last": self.machine.last}
            self.reply(request, {"term": self.state.term, "is_leader": self.role == "leader", **progress})
        elif kind == "read" and FLAW == "local-reads":
            self.reply(request, self.machine.execute(request["body"]))
        elif FLAW == "early-reply":
            machine = copy.deepcopy(self.machine)
            for entry in self.state.after(self.commit_index):
                machine.apply(entry["request"])
            self.reply(request, machine.apply(request["body"]))
            if self.role == "leader":
                self.append(request["body"])
        elif self.role == "leader" and FLAW != "no-commit":
            self.waiting[self.state.last_index() + 1] = request
            self.append(request["body"])
        else:
            self.reply(request, error(11))

    def on_request_vote(self, candidate: str, body: Json) -> None:
        if self.state.vote in (None, candidate) and body["recency"] >= self.state.recency():
            self.state.vote = candidate
            self.postpone_election()
            self.send(candidate, type="vote")

    def on_vote(self, voter: str, _body: Json) -> None:
        self.votes.add(voter)
        if self.role == "candidate" and (len(self.votes) >= self.majority or FLAW == "no-votes"):
            self.role = "leader"
            self.next_index = dict.fromkeys(self.peers, self.state.last_index() + 1)
            self.match_index = dict.fromkeys(self.peers, 0)
            if FLAW != "no-votes":
                self.append({"type": "no-op"})
            self.deadline = 0

    def append(self, request: Json) -> None:
        self.state.log.append({"term": self.state.term, "request": request})
        self.deadline = 0
        self.advance_commit()

    def replicate(self, peer: str) -> None:
        state = self.state
        index = max(self.next_index[peer] - 1, state.snapshot_index)
        needs_snapshot = self.next_index[peer] <= state.snapshot_index and FLAW != "snapshot-not-sent"
        self.send(
            peer,
            type="append_entries",
            previous=[index, state.entry(index)["term"]],
            snapshot=state.snapshot if needs_snapshot else None,
            entries=state.after(index),
            commit=self.commit_index,
        )

    def on_append_entries(self, leader: str, body: Json) -> None:
        self.role = "follower"
        self.postpone_election()
        index, term = body["previous"]
        if body["snapshot"] and index > self.commit_index:
            self.state.compact(index, term, body["snapshot"])
            self.load_snapshot()
        if not self.state.has(index, term):
            # Committed entries match those of every leader.
            self.send(leader, type="matched", index=self.commit_index)
            return
        for entry in body["entries"]:
            index += 1
            if not self.state.has(index, entry["term"]):
                self.state.log[index - self.state.snapshot_index :] = [entry]
        self.commit(min(body["commit"], index))
        self.send(leader, type="matched", index=index)

    def on_matched(self, follower: str, body: Json) -> None:
        if self.role == "leader":
            self.match_index[follower] = max(self.match_index[follower], min(body["index"], self.state.last_index()))
            self.next_index[follower] = self.match_index[follower] + 1
            self.advance_commit()

    def advance_commit(self) -> None:
        index = sorted([self.state.last_index(), *self.match_index.values()])[-self.majority]
        if self.state.has(index, self.state.term):
            self.commit(index)

    def commit(self, index: int) -> None:
        while self.commit_index < index:
            self.commit_index += 1
            entry = self.state.entry(self.commit_index)
            fields = self.machine.apply(entry["request"])
            if request := self.waiting.pop(self.commit_index, None):
                self.reply(request, fields)
            if self.commit_index - self.state.snapshot_index >= SNAPSHOT_ENTRIES and FLAW != "no-snapshots":
                self.state.compact(self.commit_index, entry["term"], asdict(self.machine))


def error(code: int) -> Json:
    return {"type": "error", "code": code}


def main() -> None:
    # Nothing follows init until it is answered, so the buffered read takes no other message.
    init = json.loads(input())
    node, unread = Node(init["body"]), b""
    node.reply(init, {})
    while True:
        node.tick()
        node.flush()
        if select.select([0], [], [], max(0, node.deadline - time.monotonic()))[0]:
            if not (chunk := os.read(0, 1 << 16)):
                return
            *lines, unread = (unread + chunk).split(b"\n")
            for line in lines:
                node.handle(json.loads(line))


if __name__ == "__main__":
    main()
