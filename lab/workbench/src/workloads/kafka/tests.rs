//! Each anomaly of a log is named with its smallest history, and what only looks like one passes.

use super::*;
use crate::history::Completion;
use crate::workloads::simulation::{
    concurrent, corrupting, error, grade_one_client, simulate, summary, timeout,
};
use common::btree::CollectBTree;
use rand::rngs::StdRng;

/// A node, a request and what came of it.
type Step = (usize, Value, Completion);

fn send(node: usize, message: u64, offset: i64) -> Step {
    (node, json!({"type": "send", "key": "k", "msg": message}), Completion::Ok(json!({"offset": offset})))
}

fn poll(from: i64, records: &[(i64, u64)]) -> Step {
    (0, json!({"type": "poll", "offsets": {"k": from}}), Completion::Ok(json!({"msgs": {"k": records}})))
}

fn commit(node: usize, offset: i64) -> Step {
    (node, json!({"type": "commit_offsets", "offsets": {"k": offset}}), Completion::Ok(json!({})))
}

fn list(node: usize, offset: Option<i64>) -> Step {
    let offsets = offset.map_or(json!({}), |offset| json!({"k": offset}));
    (
        node,
        json!({"type": "list_committed_offsets", "keys": ["k"]}),
        Completion::Ok(json!({"offsets": offsets})),
    )
}

fn ending(step: Step, completion: Completion) -> Step {
    (step.0, step.1, completion)
}

/// A history in which all polls are final.
fn history(steps: impl IntoIterator<Item = Step>) -> History {
    let mut history = History::default();
    for (node, request, completion) in steps {
        let operation = history.then(node, request, completion);
        operation.is_final = operation.kind() == "poll";
    }
    history
}

#[track_caller]
fn expect(steps: impl IntoIterator<Item = Step>, name: &str, evidence: &[usize]) {
    assert_eq!(summary(&Kafka::default().judge(&history(steps))), (name, evidence.to_vec()));
}

#[test]
fn a_message_has_one_offset_and_an_offset_one_message() {
    expect([send(0, 7, 1), send(1, 8, 1)], "duplicate offset", &[0, 1]);
    expect(
        [send(0, 7, 1), ending(send(1, 8, 1), timeout()), poll(0, &[(1, 8)])],
        "inconsistent offset",
        &[0, 2],
    );
    expect([send(0, 7, 1), poll(0, &[(1, 7), (2, 7)])], "duplicate message", &[0, 1]);
    expect([poll(0, &[(1, 7)])], "phantom message", &[0]);
    expect([ending(send(0, 7, 1), error(11)), poll(0, &[(1, 7)])], "aborted read", &[0, 1]);
}

#[test]
fn polls_and_sends_move_forward_without_skipping() {
    let after_sends = |polls: &[Step]| [&[send(0, 7, 1), send(0, 8, 5), send(0, 9, 6)][..], polls].concat();
    expect(after_sends(&[poll(0, &[(1, 7), (6, 9)])]), "lost write", &[1, 3]);
    expect(after_sends(&[poll(2, &[(6, 9)]), poll(2, &[(5, 8)])]), "skipped message", &[1, 3]);
    expect(after_sends(&[poll(0, &[(5, 8), (1, 7)])]), "non-monotonic poll", &[3]);
    expect(after_sends(&[poll(2, &[(1, 7)])]), "non-monotonic poll", &[3]);
    expect([send(0, 7, 5), send(0, 8, 1)], "non-monotonic send", &[0, 1]);
}

#[test]
fn gaps_lag_and_unknown_sends_are_legal() {
    expect(
        [send(0, 7, 1000), send(1, 8, 5), poll(0, &[]), poll(0, &[(5, 8)]), poll(6, &[(1000, 7)])],
        "pass",
        &[],
    );
    let unknown = |message| ending(send(0, message, 0), timeout());
    expect([unknown(7), unknown(8), poll(0, &[(3, 8)])], "pass", &[]);
}

#[test]
fn the_end_of_a_log_is_lost_only_if_the_final_polls_end_without_it() {
    expect([send(0, 7, 1), poll(0, &[])], "lost write", &[0, 1]);
    expect([send(0, 7, 1), ending(poll(0, &[]), timeout())], "undecided", &[]);
    expect([send(0, 7, 1), send(0, 8, 2), poll(0, &[(1, 7)])], "undecided", &[]);
    assert!(!Kafka::default().has_converged(&history([send(0, 7, 1), poll(0, &[])])));
    assert!(Kafka::default().has_converged(&history([send(0, 7, 1), poll(0, &[(1, 7)])])));
}

#[test]
fn committed_offsets_neither_go_back_nor_run_ahead() {
    let regressed = "committed offset regressed";
    expect([commit(0, 3), commit(0, 5), list(0, Some(3))], regressed, &[1, 2]);
    expect([commit(1, 5), list(0, Some(5)), list(0, None)], regressed, &[1, 2]);
    expect([send(0, 7, 4), commit(0, 3), list(0, Some(5))], "uncommitted offset", &[0, 2]);
}

#[test]
fn committed_offsets_may_lag_point_ahead_by_one_or_be_overwritten() {
    expect([commit(0, 5), list(1, None), list(1, Some(5)), list(0, Some(6))], "pass", &[]);
    expect([ending(commit(1, 3), timeout()), commit(0, 5), list(0, Some(3))], "pass", &[]);
    let mut overlapping = concurrent(history([commit(1, 3), commit(0, 5)]));
    overlapping.operations.extend(history([list(0, Some(3))]).operations.into_iter().map(|mut list| {
        (list.invoked, list.completed) =
            (std::time::Duration::from_secs(2), std::time::Duration::from_secs(3));
        list
    }));
    assert_eq!(Kafka::default().judge(&overlapping), Verdict::Pass);
}

/// A log with gaps whose polls return a few messages, and which has the named fault now and then.
fn store(fault: &'static str) -> impl FnMut(usize, &Value, &mut StdRng) -> Completion {
    let mut logs: BTreeMap<String, Vec<(i64, Value)>> = BTreeMap::new();
    let (mut committed, mut last_offset) = (Offsets::new(), 0);
    move |_, request, random| {
        let fault = if random.random_bool(0.3) { fault } else { "" };
        Completion::Ok(match request["type"].as_str().unwrap() {
            "send" => {
                last_offset += if fault == "duplicate offset" { 0 } else { random.random_range(1..4) };
                let log = logs.entry(request["key"].as_str().unwrap().to_owned()).or_default();
                log.extend((fault != "lost write").then(|| (last_offset, request["msg"].clone())));
                json!({"offset": last_offset})
            }
            "poll" => {
                let messages = offsets(request).filter_map(|(key, from)| {
                    let rest = logs.get(key)?.iter().filter(|(offset, _)| *offset >= from);
                    Some((
                        key,
                        rest.skip(usize::from(fault == "skipped message")).take(3).collect::<Vec<_>>(),
                    ))
                });
                json!({"msgs": messages.collect_map()})
            }
            "commit_offsets" => {
                committed.extend(offsets(request).map(|(key, offset)| (key.to_owned(), offset)));
                json!({})
            }
            _ if fault == "committed offset regressed" => json!({"offsets": {}}),
            _ => json!({"offsets": committed}),
        })
    }
}

#[test]
fn a_correct_log_always_passes() {
    for seed in 0..100 {
        assert_eq!(simulate(Kafka::default(), seed, store("")), Verdict::Pass, "seed {seed}");
    }
}

#[test]
fn injected_faults_are_named() {
    for fault in ["lost write", "duplicate offset", "skipped message", "committed offset regressed"] {
        let names: Vec<_> =
            (0..20).map(|seed| summary(&simulate(Kafka::default(), seed, store(fault))).0).collect();
        assert!(names.iter().filter(|&&name| name == fault).count() >= 12, "{fault}: {names:?}");
    }
}

#[test]
fn no_reply_causes_a_panic() {
    for seed in 0..50 {
        simulate(Kafka::default(), seed, corrupting(Kafka::default(), store("")));
    }
}

#[test]
fn a_node_that_refuses_every_send_does_not_pass() {
    let grade = grade_one_client(Kafka::default(), 1, |_, request, _| {
        if request["type"] == "send" { error(30) } else { Completion::Ok(json!({"msgs": {}, "offsets": {}})) }
    });
    assert_eq!(summary(&grade.verdict).0, "request refused");
}
