"""A cluster whose peer traffic passes a relay, which can cut one node off or slow all down. It does not work with TLS."""

from __future__ import annotations

import multiprocessing
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

from .cluster import Cluster

# Where a connection's first frame has the id of the calling node.
CALLER = slice(37, 45)


class RelayedCluster(Cluster):
    """Three nodes on 127.0.0.11 to 127.0.0.13. The relay has their "peer" port, and they listen at the next one."""

    def __init__(self, binary: str | Path, ports: dict[str, int]) -> None:
        super().__init__(binary, ports)
        self.victim = multiprocessing.RawValue("b")
        self.delay_s = multiprocessing.RawValue("d")
        relay = multiprocessing.get_context("fork").Process(target=self._run_relay)
        relay.start()
        self.cleanup.callback(relay.kill)

    def host(self, node: int) -> str:
        return f"127.0.0.{10 + node}"

    def address(self, listener: str, node: int = 1) -> str:
        return f"{self.host(node)}:{self.ports[listener]}"

    def node_settings(self, node: int) -> dict[str, object]:
        hidden = f"{self.host(node)}:{self.ports['peer'] + 1}"
        return super().node_settings(node) | {"peer_listen": hidden, "peer_advertise": self.address("peer", node)}

    def cut_off(self, node: int) -> None:
        """Holds the node's peer traffic until `heal`."""
        self.victim.value = node

    def heal(self) -> None:
        self.victim.value = 0

    def slow_down(self, delay_s: float) -> None:
        """Holds each piece of all peer traffic for so long."""
        self.delay_s.value = delay_s

    def _run_relay(self) -> None:
        for node in self.ids:
            threading.Thread(target=self._accept, args=(node,)).start()
        threading.Event().wait()

    def _accept(self, node: int) -> None:
        with socket.create_server((self.host(node), self.ports["peer"])) as listener:
            while True:
                threading.Thread(target=self._relay, args=(listener.accept()[0], node)).start()

    def _relay(self, caller: socket.socket, node: int) -> None:
        with suppress(OSError), caller, socket.create_connection((self.host(node), self.ports["peer"] + 1)) as called:
            hello = caller.recv(CALLER.stop, socket.MSG_WAITALL)
            nodes = {node, int.from_bytes(hello[CALLER], "little")} - {0}
            for end in (caller, called):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._copy, args=(called, caller, b"", nodes)).start()
            self._copy(caller, called, hello, nodes)

    def _copy(self, source: socket.socket, target: socket.socket, data: bytes, nodes: set[int]) -> None:
        with suppress(OSError):
            while data := data or source.recv(1 << 16):
                while self.victim.value in nodes:
                    time.sleep(0.05)
                if self.delay_s.value:
                    time.sleep(self.delay_s.value)
                target.sendall(data)
                data = b""
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)
