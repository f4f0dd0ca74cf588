//! `raft-election` to `raft-kv`: the steps to a student's own Raft. Each has scenarios, which decide requests and faults.
//!
//! The workbench does not read the nodes' own messages. It sees the log through a state machine that keeps only the number of
//! commands and the last one, and so stays small enough for a limit on stored bytes.

mod invariants;

use crate::history::{Completion, History, Operation};
use crate::protocol::{KEY_DOES_NOT_EXIST, PRECONDITION_FAILED};
use crate::scenario;
use crate::verdict::{Verdict, Violation};
use crate::workload::{RaftStep, RequestContext, Workload, WorkloadDefinition};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use invariants::{BrokenInvariant, RaftInvariants};
use rand::RngExt as _;
use serde_json::{Value, json};

pub(super) const ELECTION: WorkloadDefinition = WorkloadDefinition {
    name: "raft-election",
    aliases: &[],
    summary: "Your own Raft, step 1: elect a leader, and replace it",
    messages: r#"  {"type": "status"}    answer at once, from the node's own state
    -> {"type": "status_ok", "term": 3, "is_leader": false}

The workbench cuts off the leader, and later every node. A majority must agree on a
leader, a lone node must win no election, and no term may have two leaders."#,
    flags: |command| add_flags(RaftStep::Election, command),
    new: |matches, nodes| new_workload(RaftStep::Election, matches, nodes),
};

pub(super) const LOG: WorkloadDefinition = WorkloadDefinition {
    name: "raft-log",
    aliases: &[],
    summary: "Your own Raft, step 2: replicate a log of commands",
    messages: r#"  {"type": "propose", "command": "x7"}    answer when the command is applied
    -> {"type": "propose_ok", "position": 5, "previous": "x6"}
    -> {"type": "error", "code": 11}      this node does not lead
  {"type": "status"}                      answer at once, from the node's own state
    -> {"type": "status_ok", "term": 3, "is_leader": false, "applied": 5, "last": "x7"}

The state machine counts its commands ("applied", at first 0) and keeps the "last" one
(at first null). "position" is the count after a command, and "previous" the command
before it. No-op entries do not count. The workbench cuts off leaders and followers.
All nodes must apply the same commands in the same order, and only with a majority."#,
    flags: |command| add_flags(RaftStep::Log, command),
    new: |matches, nodes| new_workload(RaftStep::Log, matches, nodes),
};

pub(super) const PERSISTENCE: WorkloadDefinition = WorkloadDefinition {
    name: "raft-persistence",
    aliases: &[],
    summary: "Your own Raft, step 3: survive restarts",
    messages: r#"  Those of raft-log. init also has "data_dir", the path of the node's own directory.

The workbench kills all nodes with SIGKILL, starts them again, and repeats init with
the same directories. No node's term may go back, and no applied command may be lost.

Optional: a node whose status has "can_stall": true lets the workbench check that it saves first.
  {"type": "stall", "command": "x7"}    answer just before saving that command's entry
    -> {"type": "stall_ok"}             then do nothing more, as if the disk hung"#,
    flags: |command| add_flags(RaftStep::Persistence, command),
    new: |matches, nodes| new_workload(RaftStep::Persistence, matches, nodes),
};

pub(super) const COMPACTION: WorkloadDefinition = WorkloadDefinition {
    name: "raft-compaction",
    aliases: &[],
    summary: "Your own Raft, step 4: replace old entries with a snapshot",
    messages: r#"  Those of raft-log. init also has "data_dir", the path of the node's own directory.

The workbench cuts off a follower, and proposes 120 commands of 1 KB. Apart from short
peaks, each directory must stay within 32 KiB. Then the follower must catch up, and
all nodes must survive a restart."#,
    flags: |command| add_flags(RaftStep::Compaction, command),
    new: |matches, nodes| new_workload(RaftStep::Compaction, matches, nodes),
};

pub(super) const KEY_VALUE: WorkloadDefinition = WorkloadDefinition {
    name: "raft-kv",
    aliases: &[],
    summary: "Your own Raft, step 5: serve keys, and execute a retried request once",
    messages: r#"  status of raft-election, and read, write and cas of lin-kv. A write or cas may name itself:
  {"type": "write", "key": 0, "value": 2, "client": "ada", "sequence": 2}
    -> {"type": "write_ok"}

A client numbers its requests upwards, and retries only its last one. A retry must get
the original's reply and change nothing, also at a new leader and after a restart from
"data_dir". A replaced leader must answer no read. For concurrent clients, run lin-kv."#,
    flags: |command| add_flags(RaftStep::KeyValue, command),
    new: |matches, nodes| new_workload(RaftStep::KeyValue, matches, nodes),
};

/// The shared flags whose work a scenario does.
const SCHEDULE_FLAGS: [&str; 6] =
    ["time_limit", "rate", "concurrency", "partitions", "nemesis", "partition_interval"];

/// The fewest nodes of which one can fail.
const NODES_MIN: usize = 3;

/// Random, so that compression cannot stand in for compaction.
const PADDING_CHARS: usize = 1_000;

/// Adds `--scenario`, and hides the schedule's flags. Their defaults make loss and duplication last for the whole scenario.
fn add_flags(step: RaftStep, command: Command) -> Command {
    SCHEDULE_FLAGS
        .into_iter()
        .fold(command, |command, id| command.mut_arg(id, |flag| flag.hide(true)))
        .mut_arg("time_limit", |flag| flag.default_value("3600"))
        .mut_arg("rate", |flag| flag.default_value("1"))
        .mut_arg("convergence_timeout", |flag| {
            flag.help("How long an election, a commit or catching up may take")
        })
        .arg(scenario::flag(step))
}

fn new_workload(
    step: RaftStep,
    matches: &ArgMatches,
    nodes: usize,
) -> Result<Box<dyn Workload>, clap::Error> {
    let given =
        SCHEDULE_FLAGS.into_iter().find(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
    let problem = match given {
        Some(id) => format!(
            "--{} does not apply: this workload chooses its own requests and partitions",
            id.replace('_', "-")
        ),
        None if nodes < NODES_MIN => format!("Raft needs --nodes {NODES_MIN} or more to survive a failure"),
        None => {
            return Ok(Box::new(RaftWorkload { step, invariants: RaftInvariants::default(), broken: None }));
        }
    };
    Err(clap::Error::raw(ErrorKind::ValueValidation, problem))
}

struct RaftWorkload {
    step: RaftStep,
    invariants: RaftInvariants,
    /// The first one.
    broken: Option<BrokenInvariant>,
}

impl Workload for RaftWorkload {
    fn scenario(&self) -> Option<RaftStep> {
        Some(self.step)
    }

    fn request(&mut self, turn: &mut RequestContext) -> Value {
        if self.step == RaftStep::KeyValue {
            return json!({"type": "write", "key": 1, "value": turn.number});
        }
        let mut command = format!("x{}", turn.number);
        if self.step == RaftStep::Compaction {
            command.extend((0..PADDING_CHARS).map(|_| char::from(turn.random.random_range(b'a'..=b'z'))));
        }
        json!({"type": "propose", "command": command})
    }

    fn check_reply(&self, request: &Value, reply: &Value) -> Result<(), String> {
        let is_command_at =
            |position: Option<u64>, name: &str| position.is_some_and(|it| it == 0 || reply[name].is_string());
        let before = reply["position"].as_u64().and_then(|position| position.checked_sub(1));
        let problem = match request["type"].as_str() {
            Some("status") if !reply["term"].is_u64() || !reply["is_leader"].is_boolean() => {
                r#""term" must be a whole number, and "is_leader" true or false"#
            }
            Some("status")
                if self.step.has_commands() && !is_command_at(reply["applied"].as_u64(), "last") =>
            {
                r#""applied" must be the number of applied commands, and "last" the last of them"#
            }
            Some("propose") if !is_command_at(before, "previous") => {
                r#""position" must count the commands from 1, and "previous" be the command before this one"#
            }
            _ => return Ok(()),
        };
        Err(problem.to_owned())
    }

    fn observe(&mut self, operation: &Operation) {
        let mut checked = self.invariants.check_term(operation);
        if self.step.has_commands() {
            checked = checked.and_then(|()| self.invariants.check_commands(operation));
        }
        self.broken = self.broken.take().or(checked.err());
    }

    fn has_failed(&self) -> bool {
        self.broken.is_some()
    }

    fn forget_cluster(&mut self) {
        self.invariants = RaftInvariants::default();
    }

    /// `stall` is optional, so a node need not have served one.
    fn request_class<'o>(&self, operation: &'o Operation) -> &'o str {
        if operation.kind() == "stall" { "status" } else { operation.kind() }
    }

    fn is_served(&self, operation: &Operation) -> bool {
        match &operation.completion {
            Completion::Ok(_) => true,
            Completion::Fail(error) => {
                matches!(
                    (operation.kind(), error.code),
                    ("read" | "cas", KEY_DOES_NOT_EXIST | PRECONDITION_FAILED)
                )
            }
            Completion::Info(_) => false,
        }
    }

    fn judge(&self, history: &History) -> Verdict {
        self.broken.as_ref().map_or(Verdict::Pass, |broken| {
            let [earlier, later] = broken.invocations.map(|time| history.index_of(time));
            Violation::new(broken.name, &broken.explanation).showing(earlier, "").showing(later, "").into()
        })
    }
}
