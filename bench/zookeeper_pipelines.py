#!/usr/bin/env python3
"""Compares one connection's pipelines with ZooKeeper: on one node, and at a follower of three nodes that are far apart.

Both systems sync their logs, run side by side and take turns. A relay delays all traffic between their nodes. Each
reading is the median of several pipelines. The exit code is 1 if an alternating pipeline takes more than 1.5 times
ZooKeeper's time. Needs Java and Debian's zookeeper.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import statistics
import struct
import sys
from contextlib import closing, suppress
from functools import partial

import harness
from comparison.cluster import Options
from comparison.load import Client
from comparison.records import exit_code
from comparison.rounds import Comparison, Readings, argument_parser, timed

RATIO_MAX = 1.5
# Offsets from --port. The relay forwards a peer port to the one that is HIDDEN above it.
CLIENT, HTTP, PEER, ZOOKEEPER_CLIENT, ZOOKEEPER_PEER, ELECTION, HIDDEN = 0, 3, 6, 9, 12, 15, 20
NO_NODE, BAD_VERSION = -101, -103
EVENT_XID = -1

# The opcode with the body, and the expected error.
Request = tuple[bytes, int]


def integer(number: int) -> bytes:
    return struct.pack(">i", number)


def sized(data: bytes) -> bytes:
    return integer(len(data)) + data


def set_data(path: bytes, version: int = -1, error: int = 0) -> Request:
    return integer(5) + sized(path) + sized(bytes(100)) + integer(version), error


def read(opcode: int, path: bytes, watch: bool = False) -> Request:
    return integer(opcode) + sized(path) + bytes([watch]), 0


OPEN_ACL = integer(1) + integer(31) + sized(b"world") + sized(b"anyone")
CREATE = integer(1) + sized(b"/a") + sized(b"") + OPEN_ACL + integer(0), 0
SET, GET, SYNC = set_data(b"/a"), read(4, b"/a"), (integer(9) + sized(b"/"), 0)
PAIRS = {
    "alternating": [SET, GET],
    "alternating, sent singly": [SET, GET],
    "watches": [read(4, b"/a", watch=True), SET],
    "listings": [SET, read(8, b"/")],
    "syncs": [SYNC, SET],
    "errors": [set_data(b"/absent", error=NO_NODE), set_data(b"/a", 1 << 30, BAD_VERSION)],
}


class Session(Client):
    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.socket.sendall(sized(struct.pack(">iqiq", 0, 0, 40_000, 0) + sized(bytes(16)) + b"\0"))
        self.read_frame()

    def read_frame(self) -> bytes:
        if not (frame := self.reader.read(int.from_bytes(self.reader.read(4), "big"))):
            raise OSError("the server closed the connection")
        return frame

    def run(self, requests: list[Request], sends_singly: bool = False) -> None:
        frames = [sized(integer(xid) + body) for xid, (body, _) in enumerate(requests, 1)]
        for piece in frames if sends_singly else [b"".join(frames)]:
            self.socket.sendall(piece)
        for _, expected in requests:
            while (header := struct.unpack_from(">iqi", self.read_frame()))[0] == EVENT_XID:
                pass
            if header[2] != expected:
                raise OSError(f"error {header[2]} instead of {expected}")


async def copy_delayed(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    """Unlike in the harness's relay, a piece does not delay those behind it."""
    with suppress(OSError), closing(writer):
        while piece := await reader.read(1 << 20):
            asyncio.get_running_loop().call_later(delay_s, writer.write, piece)
        await asyncio.sleep(delay_s)


async def run_relay(ports: list[int], delay_s: float) -> None:
    async def forward(port: int, from_caller: asyncio.StreamReader, to_caller: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(to_caller):
            from_called, to_called = await asyncio.open_connection("127.0.0.1", port + HIDDEN)
            sending = copy_delayed(from_caller, to_called, delay_s)
            await asyncio.gather(sending, copy_delayed(from_called, to_caller, delay_s))

    for port in ports:
        await asyncio.start_server(partial(forward, port), "127.0.0.1", port)
    await asyncio.Event().wait()


class ComparedSystems(harness.Cluster):
    """The same number of nodes of flotilla and of ZooKeeper."""

    def __init__(self, options: Options, size: int) -> None:
        ports = {"zookeeper": options.port + CLIENT, "http": options.port + HTTP, "peer": options.port + PEER}
        super().__init__(options.binary, ports, size, options.data)
        self.options = options

    def port_at(self, offset: int, node: int) -> int:
        return int(self.options.port) + offset + node - 1

    def node_settings(self, node: int) -> dict[str, object]:
        hidden = f"127.0.0.1:{self.port_at(PEER + HIDDEN, node)}"
        return super().node_settings(node) | {"peer_listen": hidden, "peer_advertise": self.address("peer", node)}

    def start_all(self) -> None:
        ports = [self.port_at(offset, node) for offset in (PEER, ZOOKEEPER_PEER) for node in self.ids]
        delay_s = self.options.round_trip_ms / 2000
        relay = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(run_relay(ports, delay_s)))
        relay.start()
        self.cleanup.callback(relay.join)
        self.cleanup.callback(relay.kill)
        for node in self.ids:
            self.start_zookeeper(node)
        self.start_nodes(self.options.set)

    def start_zookeeper(self, node: int) -> None:
        data = self.folder / f"zookeeper-{node}"
        lines = ["tickTime=2000", "initLimit=10", "syncLimit=5", "admin.enableServer=false", f"dataDir={data}"]
        lines += ["clientPortAddress=127.0.0.1", f"clientPort={self.port_at(ZOOKEEPER_CLIENT, node)}"]
        for member in self.ids if len(self.ids) > 1 else []:
            peer = self.port_at(ZOOKEEPER_PEER + HIDDEN * (member == node), member)
            lines.append(f"server.{member}=127.0.0.1:{peer}:{self.port_at(ELECTION, member)}")
        data.mkdir()
        (data / "myid").write_text(str(node))
        (data / "zoo.cfg").write_text("\n".join(lines))
        main_class = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        self.start(harness.installed("java"), "-Xmx1000m", "-cp", self.options.class_path, main_class, data / "zoo.cfg")

    def is_in_place(self, port: int) -> bool:
        """Whether it is the only node, or a follower."""
        with Client(port, timeout_s=5) as client:
            client.socket.sendall(b"srvr")
            return (b"Mode: follower" if len(self.ids) > 1 else b"Mode: ") in client.reader.read()

    def find_port(self, side: int) -> int:
        for node in self.ids:
            if self.is_in_place(port := self.port_at((CLIENT, ZOOKEEPER_CLIENT)[side], node)):
                return port
        raise OSError("no follower serves clients")

    def warm_up(self, side: int) -> None:
        """Lets Java compile its code."""
        with harness.retry(lambda: Session(self.find_port(side))) as session:
            for requests in [[CREATE]] + [[SET] * 200 + [GET] * 200] * 25:
                session.run(requests)

    def take_turn(self, side: int, place: str, pairs: int) -> Readings | None:
        """None if the follower has become the leader meanwhile."""
        with Session(port := self.find_port(side)) as session:
            readings = measure(session, self.options, place, pairs)
        return readings if self.is_in_place(port) else None


def measure(session: Session, options: Options, place: str, pairs: int) -> Readings:
    readings = {}
    for name in options.workloads:
        run = partial(session.run, PAIRS[name] * pairs, name.endswith("singly"))
        readings[f"{place}, {name}, ms"] = 1000 * statistics.median(timed(run) for _ in range(options.repeats))
    return readings


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--class-path", default="/usr/share/java/zookeeper.jar")
    parser.add_argument("--round-trip-ms", type=float, default=20)
    parser.add_argument("--repeats", type=int, default=5, help="the pipelines of each reading")
    parser.add_argument("--workloads", nargs="+", choices=PAIRS, default=list(PAIRS))
    options = parser.parse_args()
    comparison = Comparison(options, ["flotilla", "ZooKeeper"])
    for place, size, pairs in (("one node", 1, 200), ("follower", 3, 100)):
        with ComparedSystems(options, size) as systems:
            systems.start_all()
            for number, side in comparison.turns():
                if number == 0:
                    systems.warm_up(side)
                turn = partial(systems.take_turn, side, place, pairs)
                comparison.record(side, harness.wait_for("the follower stays one", turn))
    comparison.print_medians()
    alternating = (sides for name, sides in comparison.results.items() if "alternating" in name)
    is_met = all(statistics.median(ours) <= RATIO_MAX * statistics.median(theirs) for ours, theirs in alternating)
    sys.exit(exit_code(is_met))


if __name__ == "__main__":
    main()
