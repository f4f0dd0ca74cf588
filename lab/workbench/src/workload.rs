//! What the workbench needs to know of a workload. A workload is pure: it has no clock, does no I/O, and draws
//! random numbers only from the generator that it is given.
//!
//! A run calls `setup` for each node, `request` and `observe` while the faults last, `final_request` and
//! `has_converged` in rounds on the healed network, and `judge` once.

use crate::history::{History, Operation};
use crate::verdict::Verdict;
use rand::rngs::StdRng;
use serde_json::Value;

/// A workload as a subcommand of `flotilla lab test`.
pub(crate) struct WorkloadDefinition {
    pub name: &'static str,
    pub aliases: &'static [&'static str],
    /// One line for the list of workloads.
    pub summary: &'static str,
    /// The end of `--help`: each request with its reply, and what is checked.
    pub messages: &'static str,
    /// Adds the workload's own flags, each with a long name: `Options::augment_args`, or `|command| command`.
    pub flags: fn(clap::Command) -> clap::Command,
    pub new: WorkloadConstructor,
}

/// Makes a workload from the parsed flags (`Options::from_arg_matches`) and the number of nodes.
pub(crate) type WorkloadConstructor = fn(&clap::ArgMatches, usize) -> Result<Box<dyn Workload>, clap::Error>;

/// A client's turn to send a request. All of it follows from the run's seed.
pub(crate) struct RequestContext {
    /// Unique in the run, counting from 0: a value that no other request writes.
    pub number: u64,
    pub client: usize,
    /// Seeded for this turn alone, so that a slow reply does not change what other requests draw.
    pub random: StdRng,
}

/// A step on the way to a student's own Raft. Each has a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftStep {
    Election,
    Log,
    Persistence,
    Compaction,
    KeyValue,
}

impl RaftStep {
    /// Whether nodes serve `propose`, and report what they have applied.
    pub fn has_commands(self) -> bool {
        !matches!(self, Self::Election | Self::KeyValue)
    }
}

/// Generates requests and judges the replies. Requests are bodies with a `type` and without a `msg_id`.
pub(crate) trait Workload: Send + Sync {
    /// The scenario that replaces the schedule and the final reads.
    fn scenario(&self) -> Option<RaftStep> {
        None
    }

    /// Whether `observe` has seen enough for `judge` to fail the run, which ends a scenario early.
    fn has_failed(&self) -> bool {
        false
    }

    /// Forgets what `observe` has seen, because a scenario has replaced the nodes with new, empty ones.
    fn forget_cluster(&mut self) {}

    /// Whether nodes pass the clients' numbers on to each other, so that the log of messages shows their way.
    fn spreads_values(&self) -> bool {
        false
    }

    /// A request that every node must acknowledge after `init`, such as `topology`.
    fn setup(&self) -> Option<Value> {
        None
    }

    /// The next request of a client. Its previous operation has been passed to `observe`.
    fn request(&mut self, turn: &mut RequestContext) -> Value;

    /// Checks the fields of a reply whose `type` is already known to be the request's with `_ok`. An error ends
    /// the run as a `malformed reply`; it says what is expected: `"messages" must be a list`.
    fn check_reply(&self, request: &Value, reply: &Value) -> Result<(), String>;

    /// Learns of each completed operation, final reads included, for requests that depend on earlier replies.
    fn observe(&mut self, _operation: &Operation) {}

    /// The next final read of `node`, which has answered `answered` of them in this round, or `None` to end its
    /// round. An operation that is not ok also ends it. A node's final reads all come from one new client.
    fn final_request(&mut self, _node: usize, _answered: usize) -> Option<Value> {
        None
    }

    /// Whether the final reads so far are enough. Otherwise another round follows, until the time is up.
    fn has_converged(&self, _history: &History) -> bool {
        true
    }

    /// Whether an operation counts as served, for availability and latency. A workload in which an error is
    /// a proper answer, such as a `cas` that finds another value, says so here.
    fn is_served(&self, operation: &Operation) -> bool {
        operation.reply().is_some()
    }

    /// The class of an operation's request. A run passes only if a request of each class got an ok reply.
    fn request_class<'o>(&self, operation: &'o Operation) -> &'o str {
        operation.kind()
    }

    /// Judges the whole history, in a few seconds at most. The workbench itself refuses to pass a run in which
    /// few operations were served, or none of some class succeeded.
    fn judge(&self, history: &History) -> Verdict;

    /// Further scores by name, with the unit last: `stable_latency_median_ms`.
    fn scores(&self, _history: &History) -> Vec<(&'static str, f64)> {
        Vec::new()
    }

    /// The limits that the workload's flags set on its scores.
    fn thresholds(&self) -> Vec<Threshold> {
        Vec::new()
    }
}

/// A limit that a teacher sets on a score.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Threshold {
    pub score: &'static str,
    pub limit: f64,
    /// Whether the score must reach the limit, as opposed to stay within it.
    pub is_minimum: bool,
}

impl Threshold {
    /// The upper limit of a flag, if it was given.
    pub fn at_most(score: &'static str, limit: Option<f64>) -> Option<Self> {
        limit.map(|limit| Self { score, limit, is_minimum: false })
    }
}
