#!/usr/bin/env python3
"""A Raft node for the raft-* workloads and lin-kv.

It is correct unless an argument names a flaw. These arguments choose other correct designs: pre-vote, without-no-op,
small-batches, bare-heartbeats, pipelining, read-index, resigns and cannot-stall. The argument slow=N stretches its
timers for a busy machine.
"""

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

OPTIONS = set(sys.argv[1:])
SLOWDOWN = max((int(option[5:]) for option in OPTIONS if option.startswith("slow=")), default=1)
HEARTBEAT_SECONDS = 0.05 * SLOWDOWN
ELECTION_SECONDS = 0.25 * SLOWDOWN
SNAPSHOT_ENTRIES = 10
BATCH_ENTRIES = 2 if "small-batches" in OPTIONS else None
# For each type of message, the flaw that accepts it from an older term.
OLDER_TERM_FLAWS = {
    "append_entries": "old-appends",
    "request_vote": "old-requests",
    "vote": "old-votes",
    "matched": "old-acks",
}
# With resigns, a leader steps down when it has answered this many commands, before it announces their commit.
RESIGNATION_POSITION = 4


@dataclass
class StateMachine:
    applied: int = 0
    last: str | None = None
    values: dict[str, int] = field(default_factory=dict)
    sessions: dict[str, tuple[int, Json]] = field(default_factory=dict)

    def apply(self, request: Json) -> Json:
        client = request.get("client")
        if client is None or "no-sessions" in OPTIONS:
            return self.execute(request)
        if not self.has_executed(request) or "sessions-on-arrival" in OPTIONS:
            self.sessions[client] = (request["sequence"], self.execute(request))
        return self.sessions[client][1]

    def has_executed(self, request: Json) -> bool:
        return request.get("client") in self.sessions and self.sessions[request["client"]][0] >= request["sequence"]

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
        self.file = Path(init["data_dir"], "state") if "data_dir" in init and "no-disk" not in OPTIONS else None
        self.saved = self.file.read_text() if self.file and self.file.exists() else "{}"
        self.state = DurableState(**json.loads(self.saved))
        if "log-not-saved" in OPTIONS:
            self.state = DurableState(self.state.term, self.state.vote)
        if "term-not-saved" in OPTIONS:
            self.state.term = 0
        if "vote-not-saved" in OPTIONS:
            self.state.vote = None
        if "snapshot-not-saved" in OPTIONS:
            self.state.snapshot = {}
        if "sessions-not-saved" in OPTIONS:
            self.state.snapshot.pop("sessions", None)
        self.role = "follower"
        self.votes: list[str] = []
        self.pre_votes: set[str] = set()
        self.leader_heard = -ELECTION_SECONDS
        self.stall: Json | None = None
        self.next_index: dict[str, int] = {}
        self.match_index: dict[str, int] = {}
        self.waiting: dict[int, Json] = {}
        # With read-index: each read waits until a majority has answered an append of its round or a later one.
        self.reads: list[tuple[int, Json]] = []
        self.round = 0
        self.answered_round: dict[str, int] = {}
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
        if "sends-before-saving" not in OPTIONS:
            self.save()
        self.print_outbox()
        if "sends-before-saving" in OPTIONS:
            self.save()

    def save(self) -> None:
        if self.file and (text := json.dumps(vars(self.state))) != self.saved:
            if self.stall and json.dumps(self.stall["body"]["command"]) in text:
                self.outbox.clear()
                self.reply(self.stall, {})
                self.print_outbox()
                sys.stdin.read()
                sys.exit()
            self.file.with_suffix(".new").write_text(text)
            self.file.with_suffix(".new").replace(self.file)
            self.saved = text

    def print_outbox(self) -> None:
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
        if "one-candidate" in OPTIONS and self.name != "n0":
            return
        if "pre-vote" in OPTIONS:
            self.role, self.pre_votes = "pre-candidate", {self.name}
            for peer in self.peers:
                self.send(peer, type="request_pre_vote", recency=self.state.recency())
        else:
            self.campaign()

    def campaign(self) -> None:
        self.state.term += 1
        self.role, self.votes = "candidate", []
        self.state.vote = None if "own-vote-forgotten" in OPTIONS else self.name
        for peer in self.peers:
            self.send(peer, type="request_vote", recency=self.state.recency())
        self.on_vote(self.name, {})

    def handle(self, message: Json) -> None:
        sender, body = message["src"], message["body"]
        if sender not in self.peers:
            self.serve(message)
            return
        if body["term"] > self.state.term and not ("votes-in-own-term" in OPTIONS and body["type"] == "request_vote"):
            self.state.term, self.state.vote = body["term"], None
            if self.role != "leader" or "leader-stays" not in OPTIONS:
                self.step_down()
        if body["type"] == "newer_term":
            return
        if body["term"] < self.state.term and OLDER_TERM_FLAWS.get(body["type"]) not in OPTIONS:
            self.send(sender, type="newer_term")
        else:
            getattr(self, "on_" + body["type"])(sender, body)

    def step_down(self) -> None:
        if self.role == "leader":
            self.postpone_election()
        self.role = "follower"
        while self.waiting:
            self.reply(self.waiting.popitem()[1], error(13))
        while self.reads:
            self.reply(self.reads.pop()[1], error(11))

    def serve(self, request: Json) -> None:
        kind = request["body"]["type"]
        if kind == "status":
            progress = {"applied": self.machine.applied, "last": self.machine.last}
            progress["can_stall"] = "cannot-stall" not in OPTIONS
            self.reply(request, {"term": self.state.term, "is_leader": self.role == "leader", **progress})
        elif kind == "stall":
            self.stall = request
        elif "sessions-on-arrival" in OPTIONS and self.machine.has_executed(request["body"]):
            self.reply(request, self.machine.sessions[request["body"]["client"]][1])
        elif kind == "read" and "local-reads" in OPTIONS:
            self.reply(request, self.machine.execute(request["body"]))
        elif kind == "read" and "read-index" in OPTIONS and self.role == "leader":
            self.round, self.deadline = self.round + 1, 0
            self.reads.append((self.round, request))
            self.answer_reads()
        elif "early-reply" in OPTIONS:
            machine = copy.deepcopy(self.machine)
            for entry in self.state.after(self.commit_index):
                machine.apply(entry["request"])
            self.reply(request, machine.apply(request["body"]))
            if self.role == "leader":
                self.append(request["body"])
        elif self.role == "leader" and "no-commit" not in OPTIONS:
            self.waiting[self.state.last_index() + 1] = request
            self.append(request["body"])
        else:
            self.reply(request, error(11))

    def answer_reads(self) -> None:
        if not self.state.has(self.commit_index, self.state.term) and "reads-before-commit" not in OPTIONS:
            return
        confirmed = sorted([self.round, *self.answered_round.values()])[-self.majority]
        while self.reads and (self.reads[0][0] <= confirmed or "unconfirmed-reads" in OPTIONS):
            request = self.reads.pop(0)[1]
            self.reply(request, self.machine.execute(request["body"]))

    def is_recent(self, recency: list[int]) -> bool:
        """Whether a candidate's log, given by its last term and index, deserves a vote."""
        own = self.state.recency()
        if "votes-by-length" in OPTIONS:
            return recency[1] >= own[1]
        if "votes-by-term" in OPTIONS:
            return recency[0] >= own[0]
        return recency >= own or "votes-for-any-log" in OPTIONS

    def on_request_pre_vote(self, candidate: str, body: Json) -> None:
        has_leader = self.role == "leader" or time.monotonic() < self.leader_heard + ELECTION_SECONDS
        if not has_leader and self.is_recent(body["recency"]):
            self.send(candidate, type="pre_vote")

    def on_pre_vote(self, voter: str, _body: Json) -> None:
        self.pre_votes.add(voter)
        if self.role == "pre-candidate" and len(self.pre_votes) >= self.majority:
            self.postpone_election()
            self.campaign()

    def on_request_vote(self, candidate: str, body: Json) -> None:
        is_free = self.state.vote in (None, candidate) or ("votes-twice" in OPTIONS and self.role == "follower")
        if (is_free or body["term"] > self.state.term) and self.is_recent(body["recency"]):
            self.state.vote = candidate
            self.postpone_election()
            self.send(candidate, type="vote", term=body["term"])

    def on_vote(self, voter: str, _body: Json) -> None:
        if voter not in self.votes or "counts-repeated-votes" in OPTIONS:
            self.votes.append(voter)
        quorum = self.majority - 1 if "wins-with-minority" in OPTIONS else self.majority
        if self.role == "candidate" and (len(self.votes) >= quorum or "no-votes" in OPTIONS):
            self.role = "leader"
            if "leader-drops-entries" in OPTIONS:
                del self.state.log[self.commit_index - self.state.snapshot_index + 1 :]
            self.next_index = dict.fromkeys(self.peers, self.state.last_index() + 1)
            self.match_index = dict.fromkeys(self.peers, 0)
            self.answered_round = dict.fromkeys(self.peers, 0)
            if OPTIONS.isdisjoint(["no-votes", "without-no-op"]):
                self.append({"type": "no-op"})
            self.deadline = 0

    def append(self, request: Json) -> None:
        self.state.log.append({"term": self.state.term, "request": request})
        self.deadline = 0
        self.advance_commit()

    def replicate(self, peer: str) -> None:
        state = self.state
        index = max(self.next_index[peer] - 1, state.snapshot_index)
        needs_snapshot = self.next_index[peer] <= state.snapshot_index and "snapshot-not-sent" not in OPTIONS
        heartbeat = {
            "type": "append_entries",
            "previous": [index, state.entry(index)["term"]],
            "snapshot": state.snapshot if needs_snapshot else None,
            "commit": self.commit_index,
            "round": self.round,
        }
        entries = [] if needs_snapshot else state.after(index)[:BATCH_ENTRIES]
        if entries and "bare-heartbeats" in OPTIONS:
            self.send(peer, **heartbeat, entries=[])
        self.send(peer, **heartbeat, entries=entries)
        if "pipelining" in OPTIONS:
            self.next_index[peer] = index + len(entries) + 1

    def on_append_entries(self, leader: str, body: Json) -> None:
        state = self.state
        self.role, self.leader_heard = "follower", time.monotonic()
        self.postpone_election()
        if "heartbeat-clears-vote" in OPTIONS:
            state.vote = None
        index, term = body["previous"]
        if body["snapshot"] and (index > self.commit_index or "installs-old-snapshots" in OPTIONS):
            state.compact(index, term, body["snapshot"])
            if "snapshot-drops-log" in OPTIONS:
                del state.log[1:]
            if "snapshot-not-loaded" in OPTIONS:
                self.commit_index = index
            else:
                self.load_snapshot()
        if not state.has(index, term) and not ("ignores-previous-term" in OPTIONS and index <= state.last_index()):
            # Committed entries match those of every leader.
            self.send(leader, type="refused", index=self.commit_index, round=body["round"])
            return
        if "always-truncates" in OPTIONS and index >= state.snapshot_index:
            del state.log[index - state.snapshot_index + 1 :]
        for entry in body["entries"]:
            index += 1
            self.store(index, entry)
        self.commit(min(body["commit"], state.last_index() if "commits-unmatched" in OPTIONS else index))
        self.send(leader, type="matched", index=index, round=body["round"])

    def store(self, index: int, entry: Json) -> None:
        state, offset = self.state, index - self.state.snapshot_index
        if state.has(index, entry["term"]) or ("keeps-conflicts" in OPTIONS and index <= state.last_index()):
            return
        state.log[offset : offset + 1 if "keeps-tail" in OPTIONS else None] = [entry]

    def on_refused(self, follower: str, body: Json) -> None:
        if self.role == "leader":
            self.next_index[follower] = min(body["index"], self.state.last_index()) + 1
            self.confirm_round(follower, body["round"])

    def on_matched(self, follower: str, body: Json) -> None:
        if self.role == "leader":
            index = min(body["index"], self.state.last_index())
            self.next_index[follower] = max(self.next_index[follower], index + 1)
            if "acks-without-index" in OPTIONS:
                index = self.state.last_index()
            self.match_index[follower] = max(self.match_index[follower], index)
            self.advance_commit()
            self.confirm_round(follower, body["round"])

    def confirm_round(self, follower: str, answered: int) -> None:
        self.answered_round[follower] = max(self.answered_round[follower], answered)
        self.answer_reads()

    def advance_commit(self) -> None:
        quorum = self.majority - 1 if "commits-on-minority" in OPTIONS else self.majority
        index = sorted([self.state.last_index(), *self.match_index.values()])[-quorum]
        if self.state.has(index, self.state.term) or "commits-old-terms" in OPTIONS:
            self.commit(index)

    def commit(self, index: int) -> None:
        while self.commit_index < index:
            self.commit_index += 1
            entry = self.state.entry(self.commit_index)
            fields = self.machine.apply(entry["request"])
            if request := self.waiting.pop(self.commit_index, None):
                self.reply(request, fields)
                if "resigns" in OPTIONS and fields.get("position") == RESIGNATION_POSITION:
                    self.step_down()
                    self.deadline += 2 * ELECTION_SECONDS
            if self.commit_index - self.state.snapshot_index >= SNAPSHOT_ENTRIES and "no-snapshots" not in OPTIONS:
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
