//! `broadcast` and `g-set`: clients add unique integers to a set, and in the end every node must have all of them.
//! The two differ in their words, and in that `broadcast` suggests a topology.

use super::final_reads;
use crate::grading::median_and_max_ms;
use crate::history::{History, Operation, node_id};
use crate::protocol::quote;
use crate::settings::parse_amount;
use crate::topology::Topology;
use crate::verdict::{LostValue, Verdict, Violation};
use crate::workload::{RequestContext, Threshold, Workload, WorkloadDefinition};
use clap::{Args, FromArgMatches as _};
use common::btree::CollectBTree;
use rand::RngExt as _;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const BROADCAST: WorkloadDefinition = WorkloadDefinition {
    name: "broadcast",
    aliases: &[],
    summary: "Spread each message to every node",
    messages: r#"  {"type": "topology", "topology": {"n0": ["n1"], "n1": ["n0"]}}    once; suggests neighbours
    -> {"type": "topology_ok"}
  {"type": "broadcast", "message": 7}                               each integer comes once, to one node
    -> {"type": "broadcast_ok"}
  {"type": "read"}
    -> {"type": "read_ok", "messages": [7, 2]}                      in any order, each once

Reads may lag. In the end every node must have every acknowledged message, and nothing that was not broadcast."#,
    flags: BroadcastFlags::augment_args,
    new: |matches, nodes| {
        let BroadcastFlags { topology, limits } = BroadcastFlags::from_arg_matches(matches)?;
        let neighbours = |node| topology.neighbours(node, nodes).into_iter().map(node_id).collect::<Value>();
        let topology: Value = (0..nodes).map(|node| (node_id(node), neighbours(node))).collect();
        let setup = Some(json!({"type": "topology", "topology": topology}));
        Ok(Box::new(GrowOnlySet { words: &BROADCAST_WORDS, setup, limits }))
    },
};

pub(super) const G_SET: WorkloadDefinition = WorkloadDefinition {
    name: "g-set",
    aliases: &[],
    summary: "Replicate a set that only grows",
    messages: r#"  {"type": "add", "element": 7}
    -> {"type": "add_ok"}
  {"type": "read"}
    -> {"type": "read_ok", "value": [7, 2]}    in any order, each once

Reads may lag. In the end every node must have every acknowledged element, and nothing that was not added."#,
    flags: StableLatencyFlags::augment_args,
    new: |matches, _| {
        let limits = StableLatencyFlags::from_arg_matches(matches)?;
        Ok(Box::new(GrowOnlySet { words: &G_SET_WORDS, setup: None, limits }))
    },
};

#[derive(Args)]
struct BroadcastFlags {
    /// The neighbours to suggest; tree2 to tree4 have that many children per node
    #[arg(long, value_name = "SHAPE", value_enum, default_value_t)]
    topology: Topology,
    #[command(flatten)]
    limits: StableLatencyFlags,
}

#[derive(Args, Default)]
struct StableLatencyFlags {
    /// Fail if reads miss the median value for more milliseconds after it was sent
    #[arg(long, help_heading = "Grading", value_name = "MS", value_parser = parse_amount)]
    stable_latency_median_max: Option<f64>,
    /// Fail if reads miss any value for more milliseconds after it was sent
    #[arg(long, help_heading = "Grading", value_name = "MS", value_parser = parse_amount)]
    stable_latency_max: Option<f64>,
}

/// A workload's request type, fields and faults.
struct SetMessageNames {
    add: &'static str,
    element: &'static str,
    elements: &'static str,
    lost: &'static str,
    duplicate: &'static str,
    unexpected: &'static str,
}

const BROADCAST_WORDS: SetMessageNames = SetMessageNames {
    add: "broadcast",
    element: "message",
    elements: "messages",
    lost: "lost message",
    duplicate: "duplicate message",
    unexpected: "unexpected message",
};

const G_SET_WORDS: SetMessageNames = SetMessageNames {
    add: "add",
    element: "element",
    elements: "value",
    lost: "lost element",
    duplicate: "duplicate element",
    unexpected: "unexpected element",
};

const STABLE_LATENCY_SCORES: [&str; 2] = ["stable_latency_median_ms", "stable_latency_max_ms"];

struct GrowOnlySet {
    words: &'static SetMessageNames,
    setup: Option<Value>,
    limits: StableLatencyFlags,
}

impl Workload for GrowOnlySet {
    fn spreads_values(&self) -> bool {
        true
    }

    fn setup(&self) -> Option<Value> {
        self.setup.clone()
    }

    fn request(&mut self, turn: &mut RequestContext) -> Value {
        // The first request adds, so that no run passes on reads alone.
        match turn.number == 0 || turn.random.random() {
            true => json!({"type": self.words.add, self.words.element: turn.number}),
            false => json!({"type": "read"}),
        }
    }

    fn check_reply(&self, request: &Value, reply: &Value) -> Result<(), String> {
        // Go writes an empty list as null, and Maelstrom accepts that.
        let has_list = matches!(reply.get(self.words.elements), Some(Value::Array(_) | Value::Null));
        let is_valid = has_list || request["type"] != "read";
        is_valid.then_some(()).ok_or_else(|| format!(r#""{}" must be a list"#, self.words.elements))
    }

    fn final_request(&mut self, _node: usize, answered: usize) -> Option<Value> {
        (answered == 0).then(|| json!({"type": "read"}))
    }

    fn has_converged(&self, history: &History) -> bool {
        self.check_final_reads(history).is_ok()
    }

    fn judge(&self, history: &History) -> Verdict {
        self.check_contents(history)
            .and_then(|()| self.check_final_reads(history))
            .map_or_else(Verdict::Fail, |()| Verdict::Pass)
    }

    /// A value is stable once no later read misses it, so the figure is only as fine as reads are frequent.
    fn scores(&self, history: &History) -> Vec<(&'static str, f64)> {
        let acknowledged =
            self.adds(history).into_iter().map(|(value, index)| (value, &history.operations[index]));
        let mut unmissed: Vec<(u64, &Operation)> =
            acknowledged.filter(|(_, add)| add.reply().is_some()).collect();
        let mut latencies = Vec::new();
        for (_, read) in history.of_kind("read").rev().filter(|(_, read)| read.reply().is_some()) {
            let present = self.values(read);
            let missed = unmissed.extract_if(.., |(value, _)| !present.contains(value));
            latencies.extend(missed.map(|(_, add)| read.invoked.saturating_sub(add.invoked)));
        }
        latencies.extend(unmissed.iter().map(|_| Duration::ZERO));
        // A lost value has no latency.
        if self.has_converged(history) {
            median_and_max_ms(STABLE_LATENCY_SCORES, latencies)
        } else {
            Vec::new()
        }
    }

    fn thresholds(&self) -> Vec<Threshold> {
        let limits = [self.limits.stable_latency_median_max, self.limits.stable_latency_max];
        STABLE_LATENCY_SCORES
            .into_iter()
            .zip(limits)
            .filter_map(|(score, limit)| Threshold::at_most(score, limit))
            .collect()
    }
}

impl GrowOnlySet {
    /// The index of the operation that adds each value.
    fn adds(&self, history: &History) -> BTreeMap<u64, usize> {
        let adds = history.of_kind(self.words.add);
        adds.filter_map(|(index, add)| Some((add.request[self.words.element].as_u64()?, index))).collect_map()
    }

    fn elements<'o>(&self, read: &'o Operation) -> &'o [Value] {
        read.reply().and_then(|reply| reply[self.words.elements].as_array()).map_or(&[], Vec::as_slice)
    }

    fn values(&self, read: &Operation) -> BTreeSet<u64> {
        self.elements(read).iter().filter_map(Value::as_u64).collect_set()
    }

    /// No read may hold a value twice, or one that nobody had added.
    fn check_contents(&self, history: &History) -> Result<(), Violation> {
        let adds = self.adds(history);
        for (index, read) in history.of_kind("read") {
            let mut seen = BTreeSet::new();
            for element in self.elements(read) {
                let add = element.as_u64().and_then(|value| adds.get(&value).copied());
                let add = add.filter(|add| history.operations[*add].invoked < read.completed);
                let (name, problem) = match add {
                    None => (self.words.unexpected, ", which no client had sent"),
                    Some(add) if history.operations[add].has_failed() => {
                        (self.words.unexpected, ", though an error had promised that it was not added")
                    }
                    Some(add) if !seen.insert(add) => (self.words.duplicate, " twice"),
                    Some(_) => continue,
                };
                let element = quote(&element.to_string());
                let explanation = format!("A read at {} returned {element}{problem}.", node_id(read.node));
                let violation =
                    Violation::new(name, explanation).showing(index, format!("has {element}{problem}"));
                return Err(add.into_iter().fold(violation, |violation, add| violation.showing(add, "")));
            }
        }
        Ok(())
    }

    /// Every node must end with each value that was acknowledged, or that some node ends with.
    fn check_final_reads(&self, history: &History) -> Result<(), Violation> {
        let reads = final_reads::last_of_each_node(history)?;
        let reads: Vec<_> =
            reads.into_iter().map(|read| (read, self.values(&history.operations[read]))).collect();
        let mut lost = self.adds(history).into_iter().filter_map(|(value, add)| {
            let (lacking, _) = reads.iter().find(|(_, values)| !values.contains(&value))?;
            let holding = || reads.iter().find(|(_, values)| values.contains(&value)).map(|(read, _)| *read);
            let proof = history.operations[add].reply().map(|_| add).or_else(holding)?;
            Some((value, add, proof, *lacking))
        });
        let Some((value, add, proof, lacking)) = lost.next() else { return Ok(()) };
        let [source, sink] = [proof, lacking].map(|index| node_id(history.operations[index].node));
        let (element, time) = (self.words.element, final_reads::polling_time(history));
        let verb = if proof == add { "acknowledged" } else { "has" };
        let others = match lost.count() {
            0 => String::new(),
            count => format!("\n{count} more did not reach every node."),
        };
        let explanation = format!(
            "{source} {verb} the {element} {value}, but {sink} still lacks it after {time} without faults.{others}\n\
             Does each node pass on what it learns, and send it again until the receiver confirms it?"
        );
        let mut violation = Violation::new(self.words.lost, explanation).showing(add, "");
        let lacking_nodes = (0..reads.len()).filter(|node| !reads[*node].1.contains(&value)).collect();
        violation.lost_value = Some(LostValue { value, lacking_nodes });
        let violation =
            if proof == add { violation } else { violation.showing(proof, format!("has {value}")) };
        Err(violation.showing(lacking, format!("{value} is missing")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Completion, ErrorReply};

    fn broadcast() -> GrowOnlySet {
        GrowOnlySet { words: &BROADCAST_WORDS, setup: None, limits: StableLatencyFlags::default() }
    }

    /// 1 is acknowledged, 2 has an unknown outcome and 3 has failed; then nodes 0 and 1 answer final reads in turns.
    fn history(reads: Value) -> History {
        let error = ErrorReply { code: 0, text: String::new() };
        let completions =
            [Completion::Ok(json!({})), Completion::Info(error.clone()), Completion::Fail(error)];
        let mut history = History { nodes: 2, operations: Vec::new() };
        for (value, completion) in (1..).zip(completions) {
            history.then(0, json!({"type": "broadcast", "message": value}), completion);
        }
        for (node, read) in [0, 1].into_iter().cycle().zip(reads.as_array().unwrap()) {
            history.then(node, json!({"type": "read"}), Completion::Ok(json!({"messages": read}))).is_final =
                true;
        }
        history
    }

    /// Each fault has its name and no more evidence than it needs; lag and unknown outcomes are none.
    #[test]
    fn faults_are_named() {
        for (reads, expected) in [
            (json!([[1], null, [1], [1]]), None),
            (json!([[2, 1], [1, 2]]), None),
            (json!([[1], []]), Some(("lost message", vec![0, 4]))),
            (json!([[1], [1], [], [1]]), Some(("lost message", vec![0, 5]))),
            (json!([[1, 2], [1]]), Some(("lost message", vec![1, 3, 4]))),
            (json!([[1, 3], [1, 3]]), Some(("unexpected message", vec![3, 2]))),
            (json!([[1], ["1"]]), Some(("unexpected message", vec![4]))),
            (json!([[1, 1], [1]]), Some(("duplicate message", vec![3, 0]))),
            (json!([[1]]), Some(("no final read", vec![]))),
        ] {
            let found = match broadcast().judge(&history(reads.clone())) {
                Verdict::Fail(it) => {
                    Some((it.name, it.evidence.iter().map(|it| it.operation).collect::<Vec<_>>()))
                }
                _ => None,
            };
            assert_eq!(found, expected, "{reads}");
        }
    }

    /// A value's stable latency lasts until the last read that missed it.
    #[test]
    fn stable_latency() {
        let scores = broadcast().scores(&history(json!([[], [], [1], [1]])));
        assert_eq!(scores, STABLE_LATENCY_SCORES.map(|score| (score, 40.0)));
    }
}
