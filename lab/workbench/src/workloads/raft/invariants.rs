//! What holds in Raft whatever the faults are, as far as replies reveal it: election safety and state machine safety of the
//! paper's figure 3, and that terms and the committed log only grow.

use crate::history::{Operation, node_id};
use crate::protocol::shorten;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const QUOTED_CHARS_MAX: usize = 12;

const DIVERGENCE_ADVICE: &str = "Does a node apply only committed entries, delete conflicting entries and no others, reject \
                                 messages of older terms, refuse to vote for an outdated log, and keep its log and snapshot \
                                 across a restart?";

/// Two operations that contradict each other.
pub(super) struct BrokenInvariant {
    pub name: &'static str,
    pub explanation: String,
    /// When each was invoked, which identifies it.
    pub invocations: [Duration; 2],
}

/// What replies have revealed, each with the invocation of its operation. Operations arrive in the order of their completion.
#[derive(Default)]
pub(super) struct RaftInvariants {
    term_of_node: BTreeMap<usize, (u64, Duration)>,
    leader_of_term: BTreeMap<u64, (usize, Duration)>,
    command_at_position: BTreeMap<u64, (String, Duration)>,
    position_of_command: BTreeMap<String, (u64, Duration)>,
}

impl RaftInvariants {
    pub fn check_term(&mut self, status: &Operation) -> Result<(), BrokenInvariant> {
        let Some(reply) = status.reply().filter(|_| status.kind() == "status") else { return Ok(()) };
        let (term, node) = (reply["term"].as_u64().unwrap_or_default(), node_id(status.node));
        if let Some((before, seen)) = self.term_of_node.insert(status.node, (term, status.invoked))
            && term < before
        {
            let explanation = format!(
                "{node} went from term {before} back to {term}, so it could vote twice. Does it save its term and vote in \
                 data_dir before it sends anything, and load them at init?"
            );
            return Err(BrokenInvariant {
                name: "term went back",
                explanation,
                invocations: [seen, status.invoked],
            });
        }
        if reply["is_leader"] == true
            && let Some((rival, seen)) = self.leader_of_term.insert(term, (status.node, status.invoked))
            && rival != status.node
        {
            let explanation = format!(
                "{} and {node} both led term {term}. That breaks Election Safety. Does a node vote once per term, and a \
                 candidate wait for a majority?",
                node_id(rival)
            );
            return Err(BrokenInvariant {
                name: "two leaders",
                explanation,
                invocations: [seen, status.invoked],
            });
        }
        Ok(())
    }

    pub fn check_commands(&mut self, operation: &Operation) -> Result<(), BrokenInvariant> {
        let Some(reply) = operation.reply() else { return Ok(()) };
        let number = |name: &str| reply[name].as_u64().unwrap_or_default();
        if operation.kind() == "status" {
            return self.check_position(number("applied"), &reply["last"], operation);
        }
        self.check_position(number("position"), &operation.request["command"], operation)?;
        self.check_position(number("position").saturating_sub(1), &reply["previous"], operation)
    }

    /// No command is proposed twice, so positions and commands correspond one to one.
    fn check_position(
        &mut self,
        position: u64,
        command: &Value,
        operation: &Operation,
    ) -> Result<(), BrokenInvariant> {
        let Some(command) = command.as_str().filter(|_| position > 0) else { return Ok(()) };
        let (node, quoted, now) =
            (node_id(operation.node), shorten(command, QUOTED_CHARS_MAX), operation.invoked);
        let (first, seen) =
            self.command_at_position.entry(position).or_insert_with(|| (command.to_owned(), now));
        if first != command {
            let explanation = format!(
                "{} was applied at position {position}, but {node} has {quoted} there. That breaks State Machine Safety. \
                 {DIVERGENCE_ADVICE}",
                shorten(first, QUOTED_CHARS_MAX)
            );
            return Err(BrokenInvariant { name: "lost command", explanation, invocations: [*seen, now] });
        }
        let (first, seen) = *self.position_of_command.entry(command.to_owned()).or_insert((position, now));
        if first != position {
            let explanation = format!(
                "{quoted} was applied at position {first}, but {node} has it at {position}. That breaks State Machine \
                 Safety. Does a node apply each entry once? {DIVERGENCE_ADVICE}"
            );
            return Err(BrokenInvariant { name: "moved command", explanation, invocations: [seen, now] });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Completion, History};
    use serde_json::json;

    /// After n0 has led term 2 and applied x1, each contradiction has its name. Lag and a lingering old leader are none.
    #[test]
    fn contradictions_are_named() {
        for (second, expected) in [
            ((1, 1, true, 0, ""), None),
            ((1, 3, true, 2, "x2"), None),
            ((0, 1, false, 1, "x1"), Some("term went back")),
            ((1, 2, true, 1, "x1"), Some("two leaders")),
            ((1, 2, false, 1, "x2"), Some("lost command")),
            ((1, 2, false, 2, "x1"), Some("moved command")),
        ] {
            let (mut history, mut invariants) = (History::default(), RaftInvariants::default());
            let checked = [(0, 2, true, 1, "x1"), second].into_iter().try_for_each(
                |(node, term, is_leader, applied, last)| {
                    let reply =
                        json!({"term": term, "is_leader": is_leader, "applied": applied, "last": last});
                    let status = history.then(node, json!({"type": "status"}), Completion::Ok(reply));
                    invariants.check_term(status)?;
                    invariants.check_commands(status)
                },
            );
            assert_eq!(checked.err().map(|broken| broken.name), expected, "{second:?}");
        }
    }
}
