//! `g-counter` and `pn-counter`: in the end every node must read the sum of the acknowledged additions and of any of
//! those whose outcome is unknown.

use super::final_reads;
use crate::history::{Completion, History, Operation, node_id};
use crate::verdict::{Verdict, Violation};
use crate::workload::{RequestContext, Workload, WorkloadDefinition};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use rand::RngExt as _;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const G_COUNTER: WorkloadDefinition = WorkloadDefinition {
    name: "g-counter",
    aliases: &["counter"],
    summary: "Replicate a counter that only grows",
    messages: r#"  {"type": "add", "delta": 3}    0 to 4
    -> {"type": "add_ok"}
  {"type": "read"}
    -> {"type": "read_ok", "value": 12}

Reads may lag. In the end every node must read the sum of all additions."#,
    flags: |command| command,
    new: |_, _| Ok(Box::new(Counter { delta_min: 0 })),
};

pub(super) const PN_COUNTER: WorkloadDefinition = WorkloadDefinition {
    name: "pn-counter",
    aliases: &[],
    summary: "Replicate a counter that grows and shrinks",
    messages: r#"  {"type": "add", "delta": -3}    -5 to 4
    -> {"type": "add_ok"}
  {"type": "read"}
    -> {"type": "read_ok", "value": 12}

Reads may lag. In the end every node must read the sum of all additions."#,
    flags: |command| command,
    new: |_, _| Ok(Box::new(Counter { delta_min: -5 })),
};

const DELTA_MAX: i64 = 4;

struct Counter {
    delta_min: i64,
}

impl Workload for Counter {
    fn request(&mut self, turn: &mut RequestContext) -> Value {
        // The first request adds, so that no run passes on reads alone.
        match turn.number == 0 || turn.random.random() {
            true => json!({"type": "add", "delta": turn.random.random_range(self.delta_min..=DELTA_MAX)}),
            false => json!({"type": "read"}),
        }
    }

    fn check_reply(&self, request: &Value, reply: &Value) -> Result<(), String> {
        let is_valid = request["type"] != "read" || reply["value"].is_i64();
        is_valid.then_some(()).ok_or_else(|| r#""value" must be an integer"#.to_owned())
    }

    fn final_request(&mut self, _node: usize, answered: usize) -> Option<Value> {
        (answered == 0).then(|| json!({"type": "read"}))
    }

    fn has_converged(&self, history: &History) -> bool {
        self.judge(history) == Verdict::Pass
    }

    fn judge(&self, history: &History) -> Verdict {
        let reads = match final_reads::last_of_each_node(history) {
            Ok(reads) => reads,
            Err(violation) => return violation.into(),
        };
        let sums = possible_sums(history);
        let wrong = reads.iter().find(|read| !sums.contains(&value(&history.operations[**read])));
        wrong.map_or(Verdict::Pass, |wrong| self.explain(history, &reads, *wrong, &sums).into())
    }
}

impl Counter {
    /// Names the likeliest cause of the final read `wrong`.
    fn explain(&self, history: &History, reads: &[usize], wrong: usize, sums: &BTreeSet<i64>) -> Violation {
        let read = &history.operations[wrong];
        let (found, time) = (value(read), final_reads::polling_time(history));
        let (least, most) = (sums.first().copied().unwrap_or(0), sums.last().copied().unwrap_or(0));
        let expected = match least == most {
            true => least.to_string(),
            false => format!("{least} to {most}, depending on those with an unknown outcome"),
        };
        let facts = format!(
            "{} still reads {found} after {time} without faults, but the additions sum to {expected}.",
            node_id(read.node)
        );
        let violation = |name, advice: &str| {
            Violation::new(name, format!("{facts}\n{advice}")).showing(wrong, format!("expected {expected}"))
        };
        let only_grows = self.delta_min >= 0;
        let differing = reads.iter().find(|other| value(&history.operations[**other]) != found);
        let mut adds: Vec<_> =
            history.of_kind("add").filter(|(_, add)| !add.has_failed() && delta(add) != 0).collect();
        let violation = match differing {
            _ if only_grows && found > most => {
                violation("double count", "Is an addition counted again when a message is repeated?")
            }
            Some(other) => {
                let advice = "Does every addition reach every node, even if messages are lost?";
                return violation("stale read", advice).showing(*other, "another node disagrees");
            }
            None if only_grows && found < least => {
                // The fewest acknowledged additions that exceed what was read.
                adds.retain(|(_, add)| add.reply().is_some());
                adds.sort_indirect_by_key(|(_, add)| Reverse(delta(add)));
                let mut sum = 0;
                adds.retain(|(_, add)| {
                    sum += delta(add);
                    sum - delta(add) <= found
                });
                violation("lost update", "Can one node overwrite what another has added?")
            }
            None => violation("wrong sum", "Is an addition lost, or counted twice?"),
        };
        adds.into_iter().fold(violation, |violation, (index, _)| violation.showing(index, ""))
    }
}

fn delta(add: &Operation) -> i64 {
    add.request["delta"].as_i64().unwrap_or_default()
}

fn value(read: &Operation) -> i64 {
    read.reply().and_then(|reply| reply["value"].as_i64()).unwrap_or_default()
}

/// Every value that the counter may end with.
fn possible_sums(history: &History) -> BTreeSet<i64> {
    let (mut certain, mut unknown_counts) = (0, BTreeMap::<i64, i64>::new());
    for (_, add) in history.of_kind("add") {
        match add.completion {
            Completion::Ok(_) => certain += delta(add),
            Completion::Info(_) => *unknown_counts.entry(delta(add)).or_default() += 1,
            Completion::Fail(_) => {}
        }
    }
    let mut sums = [certain].collect_set();
    for (delta, mut count) in unknown_counts {
        // Batches of 1, 2, 4, … equal additions can make up any number of them, in few passes.
        let mut batch = 1;
        while count > 0 {
            let mut with_batch = sums.iter().map(|sum| sum + delta * batch.min(count)).collect();
            sums.append(&mut with_batch);
            (count, batch) = (count - batch, batch * 2);
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ErrorReply;

    fn history(acknowledged: &[i64], unknown: &[i64], reads: &[i64]) -> History {
        let (mut history, error) = (History::default(), ErrorReply { code: 0, text: String::new() });
        let add = |delta: &i64| json!({"type": "add", "delta": delta});
        history.then(0, add(&100), Completion::Fail(error.clone()));
        for delta in acknowledged {
            history.then(0, add(delta), Completion::Ok(json!({})));
        }
        for delta in unknown {
            history.then(0, add(delta), Completion::Info(error.clone()));
        }
        for (node, value) in reads.iter().enumerate() {
            history.then(node, json!({"type": "read"}), Completion::Ok(json!({"value": value}))).is_final =
                true;
        }
        history
    }

    /// Any subset of the unknown additions may count, and no other sum.
    #[test]
    fn unknown_additions_may_count() {
        let sums = possible_sums(&history(&[1], &[4, 4, 4, 4, -1], &[]));
        assert_eq!(Vec::from_iter(sums), [0, 1, 4, 5, 8, 9, 12, 13, 16, 17]);
    }

    /// Each fault has its name, and this many operations as evidence.
    #[test]
    fn faults_are_named() {
        for (delta_min, reads, expected) in [
            (0, [8, 10], None),
            (0, [8, 4], Some(("stale read", 2))),
            (0, [4, 4], Some(("lost update", 3))),
            (0, [8, 11], Some(("double count", 5))),
            (0, [9, 9], Some(("wrong sum", 5))),
            (-5, [4, 4], Some(("wrong sum", 5))),
        ] {
            let found = match (Counter { delta_min }).judge(&history(&[1, 4, 0, 3], &[2], &reads)) {
                Verdict::Fail(violation) => Some((violation.name, violation.evidence.len())),
                _ => None,
            };
            assert_eq!(found, expected, "{reads:?}");
        }
    }
}
