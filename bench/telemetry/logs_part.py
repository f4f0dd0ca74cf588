"""One round of the comparison with rsyslog. Every line and every search result is checked."""

from __future__ import annotations

from functools import partial

from comparison.cluster import Cluster, Options
from comparison.load import in_parallel
from comparison.rounds import Readings, measure_rate
from harness import wait_for
from lines import COMMON_WORD, RARE_LINES, RARE_WORD, checksum, generate_lines
from log_stores import FlotillaLogs, LogStore, Rsyslog, RsyslogBatching
from measurement import POLL_S, measure_query, require, send_stream
from relp import RelpSender

LAST_LINES = 100
# Lines of each sender while strace counts the syncs.
TRACED_LINES = 500
PLAIN, UNTUNED = "plain TCP", "plain TCP, rsyslog untuned"
RELP, DURABLE = "RELP", "RELP, acknowledged after fsync"


class LogsPart:
    peer = "rsyslog"

    def __init__(self, options: Options) -> None:
        self.options, self.senders = options, generate_lines(options.lines, options.senders)
        self.streams = [b"\n".join(sender.lines) + b"\n" for sender in self.senders]
        self.relp_senders = [RelpSender(sender.lines) for sender in self.senders]
        self.traced_senders = [RelpSender(sender.lines[:TRACED_LINES]) for sender in self.senders]
        self.checksum = checksum(message for sender in self.senders for message in sender.messages)

    def measure(self, is_peer: bool) -> Readings:
        def start(cluster: Cluster) -> LogStore:
            return Rsyslog(cluster, RsyslogBatching.LARGE) if is_peer else FlotillaLogs(cluster)

        with Cluster(self.options) as cluster:
            store = start(cluster)
            readings = self.measure_plain(store, PLAIN, self.streams)
            readings |= store.sizes(self.options.lines) | self.measure_searches(store)
        with Cluster(self.options) as cluster:
            readings |= self.measure_relp(start(cluster), RELP)
        if not is_peer:
            return readings | {f"{name}, lines/s": readings[f"{same}, lines/s"] for name, same in ((UNTUNED, PLAIN), (DURABLE, RELP))}
        with Cluster(self.options) as cluster:
            starts = [stream[: stream.index(b"\n", len(stream) // 10) + 1] for stream in self.streams]
            readings |= self.measure_plain(Rsyslog(cluster, RsyslogBatching.DEFAULT), UNTUNED, starts)
        with Cluster(self.options) as cluster:
            return readings | self.measure_relp(Rsyslog(cluster, RsyslogBatching.NONE), DURABLE)

    def measure_plain(self, store: LogStore, name: str, streams: list[bytes]) -> Readings:
        lines = sum(stream.count(b"\n") for stream in streams)

        def send() -> int:
            in_parallel(len(streams), lambda sender: send_stream(store.port(sender, False), streams[sender]))
            last_words = [sender.last_word for sender in self.senders]
            wait_for("all lines are readable", partial(store.has_received, lines, last_words), interval_s=POLL_S)
            return lines

        return measure_rate(store.cluster, name, "lines", send)

    def measure_searches(self, store: LogStore) -> Readings:
        find_rare, find_common = partial(store.find_all, RARE_WORD), partial(store.find_last, COMMON_WORD, LAST_LINES)
        readings = measure_query(store.cluster, "rare word", find_rare, store.wait_until_ready)
        readings |= measure_query(store.cluster, f"last {LAST_LINES} lines with a common word", find_common, store.wait_until_ready)
        stored = store.export()
        require(checksum(stored) == self.checksum, f"the {len(stored)} stored lines are not the {self.options.lines} sent")
        rare, common = ([message for message in reversed(stored) if word in message] for word in (RARE_WORD.encode(), COMMON_WORD.encode()))
        require(len(rare) == RARE_LINES and find_rare() == rare, "the search for the rare word has a wrong result")
        require(find_common() == common[:LAST_LINES], "the search for the common word has a wrong result")
        return readings

    def measure_relp(self, store: LogStore, name: str) -> Readings:
        sent: list[bytes] = []

        def send(senders: list[RelpSender]) -> int:
            counts = in_parallel(len(senders), lambda sender: senders[sender].send(store.port(sender, True), self.options.seconds))
            for sender, count in zip(self.senders, counts):
                sent.extend(sender.messages[:count])
            return sum(counts)

        def send_traced() -> None:
            send(self.traced_senders)
            wait_for("all lines are readable", partial(store.has_received, len(sent), []), interval_s=POLL_S)

        syncs = store.cluster.count_syncs(send_traced)
        readings = {f"{name}, syncs per 1,000 lines": 1000 * syncs / len(sent)}
        readings |= measure_rate(store.cluster, name, "lines", partial(send, self.relp_senders))
        wait_for("all lines are readable", partial(store.has_received, len(sent), []))
        require(checksum(store.export()) == checksum(sent), "the stored lines are not those acknowledged")
        return readings
