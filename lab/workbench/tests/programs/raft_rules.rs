//! Each safety rule of the Raft paper has a node that breaks it, and a scenario that fails that node and cites the rule.

use super::raft::{HANG_TIMEOUT, run_step};
use super::{DOUBLINGS_MAX, LANES};
use futures_util::{StreamExt as _, stream};

/// The scenario with further flags, the node's arguments, and words of the rule.
type Case = (&'static str, &'static str, &'static str);

/// No run may pass. On a busy machine, a scenario can miss its order of events, or a stray election can reveal the flaw before the
/// scenario does; the run is then repeated with slower timers.
async fn check_rules(workload: &str, cases: &[Case]) {
    let check = async |&(scenario, flaw, rule): &Case| {
        for doublings in 0..=DOUBLINGS_MAX {
            let options = format!("{flaw} slow={}", 1 << doublings);
            let report = run_step(&format!("{workload} --scenario {scenario}"), &options, HANG_TIMEOUT).await;
            assert_ne!(report["verdict"], "pass", "{flaw}: {report:#}");
            let cited = report["explanation"].as_str().and_then(|it| it.split_once("tests this rule"));
            if cited.is_some_and(|(_, cited)| cited.contains(rule)) {
                return;
            }
        }
        panic!("{scenario} never cites the rule that {flaw} breaks");
    };
    stream::iter(cases).for_each_concurrent(LANES, check).await;
}

#[tokio::test]
async fn wrong_votes_are_found() {
    let cases = [
        ("higher-term", "leader-stays", "becomes a follower"),
        ("higher-term", "votes-in-own-term", "a higher term adopts it"),
        ("split-vote", "votes-twice", "at most one candidate per term"),
        ("split-vote", "own-vote-forgotten", "has voted for itself"),
        ("split-vote", "heartbeat-clears-vote without-no-op", "Only a higher term clears"),
        ("late-vote", "old-votes", "votes of its current term"),
        ("late-candidate", "old-requests", "a term below its own"),
        ("repeated-vote --nodes 5", "wins-with-minority", "votes of a majority"),
        ("repeated-vote --nodes 5", "counts-repeated-votes", "different nodes"),
    ];
    check_rules("raft-election", &cases).await;
}

#[tokio::test]
async fn wrong_replication_is_found() {
    let cases = [
        ("shorter-log", "votes-for-any-log", "refuses the shorter one"),
        ("shorter-log", "votes-by-term", "refuses the shorter one"),
        ("shorter-log", "keeps-conflicts", "a conflicting entry"),
        ("shorter-log", "keeps-tail", "all that follow it"),
        ("longer-log", "votes-by-length", "last terms first"),
        ("longer-log", "ignores-previous-term", "has the previous term"),
        ("late-append", "always-truncates", "only at a conflict"),
        ("late-append", "leader-drops-entries", "Leader Append-Only"),
        ("deposed-leader", "old-appends", "a term below its own"),
    ];
    check_rules("raft-log", &cases).await;
}

/// A leader that has a no-op and sends all missing entries at once cannot show the mistake of figure 8.
#[tokio::test]
async fn wrong_commits_are_found() {
    let cases = [
        ("figure-8", "commits-old-terms without-no-op", "an entry of its own term"),
        ("figure-8", "commits-old-terms small-batches", "an entry of its own term"),
        ("old-term-ack --nodes 5", "old-acks", "replies from an older term"),
        ("old-term-ack --nodes 5", "commits-on-minority", "only when a majority"),
        ("late-ack", "acks-without-index", "an acknowledgement covers only"),
        ("bare-heartbeat", "commits-unmatched bare-heartbeats", "no further than the last entry"),
    ];
    check_rules("raft-log", &cases).await;
}

#[tokio::test]
async fn forgotten_state_is_found() {
    let cases = [
        ("restarted-voter", "vote-not-saved", "its term and its vote"),
        ("restarted-voter", "term-not-saved", "its term and its vote"),
        ("restarted-follower", "log-not-saved cannot-stall", "saves entries"),
        ("restarted-follower", "sends-before-saving", "before it acknowledges"),
    ];
    check_rules("raft-persistence", &cases).await;
}

#[tokio::test]
async fn wrong_snapshots_reads_and_retries_are_found() {
    let snapshots = [
        ("basic", "snapshot-not-loaded", "resets its state machine"),
        ("basic", "snapshot-not-saved", "saves a snapshot"),
        ("late-snapshot", "installs-old-snapshots", "ignores a snapshot"),
        ("overtaken-snapshot", "snapshot-drops-log", "keeps the entries after"),
    ];
    let requests = [
        ("basic", "read-index unconfirmed-reads", "that it still leads"),
        ("basic", "no-sessions", "executes no request twice"),
        ("basic", "sessions-not-saved", "sessions too"),
        ("early-read", "read-index reads-before-commit", "an entry of its own term"),
        ("early-retry", "sessions-on-arrival", "when it applies an entry"),
    ];
    tokio::join!(check_rules("raft-compaction", &snapshots), check_rules("raft-kv", &requests));
}

/// A leader that pipelines its appends sends a silent follower no snapshot, so the scenario tests nothing and must not claim a pass.
#[tokio::test]
async fn a_scenario_without_its_snapshot_is_no_pass() {
    let flags = "raft-compaction --scenario overtaken-snapshot";
    let report = run_step(flags, "pipelining snapshot-drops-log", HANG_TIMEOUT).await;
    assert_ne!(report["verdict"], "pass", "{report:#}");
}
