#!/usr/bin/env python3
"""Measures how long writes pause on three nodes when the node that leads the keys' group fails.

The time runs from the signal until a put over HTTP succeeds at another node. After SIGKILL, the kernel closes the
leader's connections. After SIGSTOP they stay open, as when a machine dies silently. It takes about a minute.
"""

from __future__ import annotations

import argparse
import json
import signal
import time
from functools import partial

import harness
from comparison.records import emit
from comparison.rounds import median_and_range, timed

# A request that was forwarded to a stopped leader gets no response, so the client gives it up.
ATTEMPT_TIMEOUT_S = 0.1
RETRY_INTERVAL_S = 0.002
# Lets the restarted node catch up, and the others notice that it is back.
REST_S = 2


def try_put(url: str) -> bool:
    try:
        return harness.request("PUT", url, b"value", timeout_s=ATTEMPT_TIMEOUT_S)[0] // 100 == 2
    except OSError:
        return False


def measure_pause_ms(cluster: harness.Cluster, how: signal.Signals) -> float:
    time.sleep(REST_S)
    leader = harness.wait_for("a leader", lambda: json.loads(cluster.inspect("/v1/cluster"))["groups"][0]["leader"])
    put = partial(try_put, cluster.url("/v1/kv/failover", leader % len(cluster.ids) + 1))
    harness.wait_for("a put succeeds", put)
    cluster.nodes[leader].send_signal(how)
    pause_s = timed(lambda: harness.wait_for("writes resume", put, interval_s=RETRY_INTERVAL_S))
    cluster.nodes[leader].restart()
    cluster.wait_until("the nodes are ready", cluster.is_ready)
    return pause_s * 1e3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="an optimised flotilla")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--port", type=int, default=17440, help="the first of six ports")
    options = parser.parse_args()
    with harness.Cluster(options.binary, {"http": options.port, "peer": options.port + 3}) as cluster:
        cluster.start_nodes()
        for how in (signal.SIGKILL, signal.SIGSTOP):
            pauses_ms = [measure_pause_ms(cluster, how) for _ in range(options.rounds)]
            print(f"ms until writes resume after {how.name}: {median_and_range(pauses_ms)}", flush=True)
            for pause_ms in pauses_ms:
                emit(signal=how.name, pause_ms=pause_ms)


if __name__ == "__main__":
    main()
