//! What a run of `cap` has shown: the checker's verdict on its history, and which of consistency and availability gave way.

use crate::check::{history_events, text};
use checker::{Diagram, History, Limits, Verdict, html};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_cli::Failure;

pub(crate) const SUMMARY: &str = "What does a cluster give up in a partition: consistency or availability?";

pub(super) const PROVENANCE: &str = "This is production code on your real cluster, so timings vary.";

/// How the clients read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CapReadConsistency {
    /// A node confirms each read with a majority.
    #[default]
    Linearizable,
    /// A node answers from its own copy.
    Stale,
}

impl CapReadConsistency {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Stale => "stale",
        }
    }
}

/// One action and what came of it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct CapStep {
    pub(super) time_ms: u64,
    pub(super) sentence: String,
}

/// What the clients saw.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct CapObservations {
    pub(super) majority_wrote: bool,
    pub(super) minority_read: bool,
    pub(super) minority_wrote: bool,
    pub(super) steps: Vec<CapStep>,
}

/// What `--json` prints.
#[derive(Clone, Debug, Serialize)]
pub(super) struct CapReport {
    pub(super) reads: CapReadConsistency,
    pub(super) linearizable: bool,
    #[serde(flatten)]
    pub(super) observations: CapObservations,
    pub(super) conclusion: String,
    /// The lines of the history's file.
    pub(super) history: Vec<serde_json::Value>,
    #[serde(skip)]
    pub(super) diagram: Diagram,
    /// The diagram as a page of its own.
    #[serde(skip)]
    pub(super) html: String,
}

impl CapReport {
    pub(super) fn new(
        reads: CapReadConsistency,
        observations: CapObservations,
        history: &History,
        key: &str,
    ) -> Result<Self, Failure> {
        let key = key.as_bytes();
        let (diagram, html) = match checker::check(history, &Limits::default()) {
            Verdict::Linearizable => {
                (Diagram::new(history, key, None), html::linearizable_page(history, key))
            }
            Verdict::NotLinearizable(failure) => {
                (Diagram::new(history, key, Some(&failure.core)), html::page(history, &failure))
            }
            Verdict::Unknown(exceeded) => {
                return Err(Failure::Failed(format!("the checker could not decide: {exceeded}")));
            }
        };
        let fault = text::explain_fault(&diagram);
        let conclusion = conclude(&observations, fault.as_deref());
        Ok(Self {
            reads,
            linearizable: fault.is_none(),
            observations,
            conclusion,
            history: history_events(history)?,
            diagram,
            html,
        })
    }
}

fn conclude(seen: &CapObservations, fault: Option<&str>) -> String {
    match (fault, seen.minority_read) {
        (Some(fault), true) => {
            format!("The checker says: not linearizable. {fault} The minority stayed available for reads, and gave up consistency.")
        }
        (Some(fault), false) => format!("The checker says: not linearizable. {fault}"),
        (None, _) if !seen.majority_wrote => {
            "The checker says: linearizable. But the majority did not confirm its write in time, so this run shows little; try again."
                .to_owned()
        }
        (None, false) => {
            "The checker says: linearizable. The minority could not know of the new value and did not answer: it kept consistency, \
             and gave up availability."
                .to_owned()
        }
        (None, true) => "The checker says: linearizable, and the minority answered. Did somebody rejoin its node meanwhile?".to_owned(),
    }
}
