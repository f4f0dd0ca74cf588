//! What scenarios add to a report: their stages, their notes, and the rule behind a failure.

use crate::verdict::Verdict;

/// The name of the scenario with which every step begins.
pub(super) const BASIC: &str = "basic";

/// What the scenarios of a run have to report besides the verdict.
#[derive(Default)]
pub(crate) struct ScenarioJournal {
    /// A line for each fault. A directed scenario that passed leaves only one.
    pub stages: Vec<String>,
    /// A sentence for each scenario that tested nothing.
    pub notes: Vec<String>,
}

pub(super) fn cite_rule(mut verdict: Verdict, name: &str, rule: Option<&str>) -> Verdict {
    if let (Verdict::Fail(violation), Some(rule)) = (&mut verdict, rule) {
        violation.explanation +=
            &format!("\n\nThe scenario {name} tests this rule of the Raft paper:\n{rule}");
    }
    verdict
}
