"""Monitors that send four-letter words without a token."""

import subprocess
from pathlib import Path

import harness
from servers import LoginCluster, ask

PUBLIC_WORDS = "services.zookeeper.public_words=mntr,conf,srvr"


def check_solr_status(cluster: LoginCluster) -> None:
    """The answers meet the conditions of Solr's ZookeeperStatusHandler for a green status. Solr itself does not run."""
    cluster.serve(PUBLIC_WORDS)

    def assert_green() -> None:
        reports = []
        for address in cluster.addresses("plain"):
            assert ask(address, "ruok") == "imok"
            reports.append(parse_fields(ask(address, "mntr"), "\t") | parse_fields(ask(address, "conf"), "="))
        assert sorted(it["zk_server_state"] for it in reports) == ["follower", "follower", "leader"], reports
        leader = next(it for it in reports if it["zk_server_state"] == "leader")
        assert max(float(leader.get(field, 0)) for field in ("zk_followers", "zk_synced_followers")) == 2, leader

    # A new cluster still moves its leaders.
    harness.retry(assert_green, AssertionError)


def check_zk_shell(cluster: LoginCluster, python: Path) -> None:
    """`chkzk` finds all its figures, and they are equal on all nodes. It shows -1 for a missing one, and passes."""
    cluster.serve(PUBLIC_WORDS)
    words = [python.with_name("zk-shell"), "--run-once", f"chkzk {cluster.connect_string('plain')} true"]

    def assert_consistent() -> None:
        options = {"env": cluster.client_environment(), "timeout": harness.TIMEOUT_S}
        done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
        table = [line.split("|")[1:-1] for line in done.stdout.splitlines() if line.startswith("|")]
        rows = {name.strip(): sorted(map(str.strip, cells)) for name, *cells in table[1:]}
        assert rows.pop("state", None) == ["follower", "follower", "leader"], done
        assert rows["ephemerals"] == rows["sessions"] == ["1"] * 3, done
        assert all(len(set(cells)) == 1 and int(cells[0], 0) > 0 for cells in rows.values()), done

    with cluster.session(auth_data=[("token", cluster.create_token("app"))]) as client:
        client.create("/member", ephemeral=True)
        harness.retry(assert_consistent, AssertionError)


def parse_fields(answer: str, separator: str) -> dict[str, str]:
    """Solr reports an empty answer, and each line without a value."""
    lines = [it.rstrip(separator).split(separator) for it in answer.splitlines() if not it.startswith("membership:")]
    assert lines and all(len(parts) >= 2 for parts in lines), answer
    return {parts[0]: parts[1] for parts in lines}
