//! What a workload concludes from a history.

/// Whether the nodes kept the workload's promises.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    Pass,
    Fail(Violation),
    /// The check ran out of time or memory, or had too little to judge. The sentence says what to change.
    Undecided(String),
}

/// A broken promise, with its proof.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Violation {
    /// The fault in the field's own words, lower case: `lost message`, `stale read`. Teachers' scripts match it.
    pub name: &'static str,
    /// What happened, in a sentence or two for a student.
    pub explanation: String,
    /// The smallest history that demonstrates the fault. The report draws it as text and as HTML.
    pub evidence: Vec<ViolationEvidence>,
    /// What to look for in the log of messages.
    pub lost_value: Option<LostValue>,
}

/// A value that did not reach every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LostValue {
    pub value: u64,
    pub lacking_nodes: Vec<usize>,
}

/// An operation that helps to demonstrate a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ViolationEvidence {
    /// An index into the history's operations.
    pub operation: usize,
    /// What to notice here, such as `7 is missing`; may be empty. Diagrams cut long replies, but not notes.
    pub note: String,
}

impl From<Violation> for Verdict {
    fn from(violation: Violation) -> Self {
        Self::Fail(violation)
    }
}

impl Violation {
    pub fn new(name: &'static str, explanation: impl Into<String>) -> Self {
        Self { name, explanation: explanation.into(), evidence: Vec::new(), lost_value: None }
    }

    /// Adds an operation to the evidence, in any order.
    pub fn showing(mut self, operation: usize, note: impl Into<String>) -> Self {
        self.evidence.push(ViolationEvidence { operation, note: note.into() });
        self
    }
}
