#!/usr/bin/env python3
"""A node for the simple workloads: node.py WORKLOAD [FAULT]. It is correct unless a fault is named."""

import collections
import itertools
import json
import os
import select
import subprocess
import sys
import time

workload, fault = (sys.argv[1:] + [None])[:2]
GOSSIP_SECONDS = 0.1
me, peers = None, []
numbers = itertools.count(1)
values = set()
# For counters: each addition by its unique name.
additions = {}
# For "seq-kv": what to do with the reply to each request of ours.
callbacks = {}
# For "endless": how often each value has arrived.
hops = collections.Counter()


def send(dest, body):
    line = json.dumps({"src": "n1" if fault == "wrong-src" else me, "dest": dest, "body": body})
    print(line, flush=fault != "unflushed", end="" if fault == "no-line-break" else "\n")


def reply(request, **fields):
    body = {"type": request["body"]["type"] + "_ok", **fields}
    if fault != "no-in-reply-to":
        body["in_reply_to"] = request["body"]["msg_id"]
    send("client" if fault == "wrong-dest" else request["src"], body)


def gossip():
    for peer in peers:
        send(peer, {"type": "gossip", "values": list(values), "additions": additions})


def call_store(callback, **body):
    number = next(numbers)
    callbacks[number] = callback
    send("seq-kv", {"key": "counter", "msg_id": number, **body})


def add_in_store(request):
    def swap(read):
        old = read.get("value", 0)
        new = old + request["body"]["delta"]
        call_store(finish, type="cas", to=new, create_if_not_exists=True, **{"from": old})

    def finish(swapped):
        reply(request) if swapped["type"] == "cas_ok" else add_in_store(request)

    call_store(swap, type="read")


def start_slowly(name):
    """n0 greets n1 at once, and n1 must not get that before it has answered init."""
    if name == "n0":
        print(json.dumps({"src": name, "dest": "n1", "body": {"type": "gossip", "values": [], "additions": {}}}))
    elif name == "n1" and select.select([0], [], [], 0.5)[0]:
        raise RuntimeError("a message overtook init")


def handle(request):
    global me, peers
    body = request["body"]
    kind = body["type"]
    if "in_reply_to" in body:
        callbacks.pop(body["in_reply_to"])(body)
    elif kind == "init":
        if fault == "slow-start":
            start_slowly(body["node_id"])
        me = body["node_id"]
        peers = [node for node in body["node_ids"] if node != me]
        reply(request)
    elif kind == "topology":
        peers = body["topology"][me]
        reply(request)
    elif fault == "crash":
        raise RuntimeError("the disk is on fire")
    elif fault == "garbage":
        print("got a request", flush=True)
    elif fault == "endless-line":
        print("x" * 5_000_000, flush=True)
    elif fault == "storm":
        gossip()
    elif fault == "refuse":
        reply(request, type="error", code=10, text="not written yet")
    elif kind == "gossip" and fault == "endless":
        # The value appears only after many hops, so that no machine is too slow to show the loop.
        hops.update(body["values"])
        values.update(value for value in body["values"] if hops[value] > 30)
        send(request["src"], body)
    elif kind == "gossip":
        values.update(body["values"])
        additions.update(body["additions"])
    elif kind == "echo" and fault == "forward" and me != "n0":
        print(json.dumps({**request, "dest": "n0"}), flush=True)
    elif kind == "echo":
        reply(request, **({} if fault == "no-field" else {"echo": body["echo"]}))
    elif kind == "generate":
        # More than 64 bits, of which only the lowest differ.
        reply(request, id=2**100 + 100 * next(numbers) + (0 if fault == "same-ids" else int(me[1:])))
    elif fault == "seq-kv" and kind == "add":
        add_in_store(request)
    elif fault == "seq-kv":
        call_store(lambda read: reply(request, value=read.get("value", 0)), type="read")
    elif kind == "read" and "counter" in workload:
        reply(request, value=sum(additions.values()))
    elif kind == "read":
        reply(request, **{"messages" if workload == "broadcast" else "value": list(values)})
    elif "delta" in body:
        additions[f"{me}-{next(numbers)}"] = body["delta"]
        reply(request)
    else:
        values.add(body.get("message", body.get("element")))
        reply(request)
        if fault in ("neighbours-only", "endless"):
            for peer in peers:
                send(peer, {"type": "gossip", "values": [body["message"]], "additions": {}})


if fault in ("unflushed", "no-line-break"):
    sys.stdout = open(1, "w")  # Buffered, whatever PYTHONUNBUFFERED says.
if fault == "child":
    child = subprocess.Popen(["sleep", "600"], stdin=subprocess.DEVNULL)
    print(os.getpid(), child.pid, file=sys.stderr, flush=True)

unread, next_gossip = b"", 0
while True:
    if select.select([0], [], [], GOSSIP_SECONDS)[0]:
        chunk = os.read(0, 65536)
        if not chunk:
            break
        *lines, unread = (unread + chunk).split(b"\n")
        for line in lines:
            handle(json.loads(line))
    if fault is None and (values or additions) and time.monotonic() >= next_gossip:
        next_gossip = time.monotonic() + GOSSIP_SECONDS
        gossip()
