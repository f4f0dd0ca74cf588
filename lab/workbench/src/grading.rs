//! Turns a history into a grade: the workload's verdict, the rule that a run in which too little succeeded never
//! passes, the scores, and the teacher's thresholds.

use crate::clients::is_unanswered;
use crate::history::{Completion, History, Operation};
use crate::protocol::{self, quote};
use crate::settings::RunSettings;
use crate::verdict::{Verdict, Violation};
use crate::workload::{Threshold, Workload};
use common::btree::CollectBTree;
use std::collections::BTreeSet;
use std::time::Duration;

/// A verdict needs this many served requests, and this share of all.
const SERVED_MIN: usize = 10;
const SERVED_SHARE_MIN: f64 = 0.1;

pub(crate) struct RunGrade {
    pub verdict: Verdict,
    /// `None` if undecided. A correct run can still fail, by missing a threshold.
    pub is_correct: Option<bool>,
    /// `None` if undecided.
    pub points: Option<f64>,
    /// Without final reads, whose number depends on how long nodes take to converge.
    pub requests: usize,
    pub served: usize,
    /// A score that nothing was measured for is left out.
    pub scores: Vec<(&'static str, f64)>,
    /// Each with whether it is met.
    pub thresholds: Vec<(Threshold, bool)>,
}

/// `early_verdict` is that of a run that did not reach its end; `messages` were sent among nodes and services.
pub(crate) fn grade(
    settings: &RunSettings,
    workload: &dyn Workload,
    history: &History,
    early_verdict: Option<Verdict>,
    messages: u64,
) -> RunGrade {
    let requests: Vec<&Operation> =
        history.operations.iter().filter(|operation| !operation.is_final).collect();
    let served = requests.iter().filter(|operation| workload.is_served(operation));
    let latencies: Vec<Duration> = served.map(|operation| operation.completed - operation.invoked).collect();
    let (requests, served) = (requests.len(), latencies.len());
    let mut scores = Vec::new();
    if requests > 0 {
        scores.push(("availability", served as f64 / requests as f64));
        scores.push(("messages_per_operation", messages as f64 / requests as f64));
    }
    scores.extend(median_and_max_ms(["reply_latency_median_ms", "reply_latency_max_ms"], latencies));
    if early_verdict.is_none() {
        scores.extend(workload.scores(history));
    }
    let verdict = early_verdict.unwrap_or_else(|| match workload.judge(history) {
        failed @ Verdict::Fail(_) => failed,
        other => {
            unserved_class(settings, workload, history).or(too_few_served(requests, served)).unwrap_or(other)
        }
    });
    let is_correct = (!matches!(verdict, Verdict::Undecided(_))).then_some(verdict == Verdict::Pass);
    let mut grade =
        RunGrade { verdict, is_correct, points: None, requests, served, scores, thresholds: Vec::new() };
    grade.apply(thresholds(settings, workload), settings.points);
    grade
}

/// The two scores with these names; none if there are no times.
pub(crate) fn median_and_max_ms(
    names: [&'static str; 2],
    mut times: Vec<Duration>,
) -> Vec<(&'static str, f64)> {
    times.sort_unstable();
    let both = times.get(times.len() / 2).into_iter().chain(times.last());
    names.into_iter().zip(both.map(|time| time.as_micros() as f64 / 1000.0)).collect()
}

impl RunGrade {
    pub fn score(&self, name: &str) -> Option<f64> {
        self.scores.iter().find(|(score, _)| *score == name).map(|(_, value)| *value)
    }

    fn apply(&mut self, thresholds: Vec<Threshold>, points_max: u32) {
        let mut misses = Vec::new();
        for threshold in thresholds {
            let Threshold { score, limit, is_minimum } = threshold;
            let value = self.score(score);
            let is_met = value.is_some_and(|value| if is_minimum { value >= limit } else { value <= limit });
            self.thresholds.push((threshold, is_met));
            if !is_met {
                let value = value.map_or("unknown".to_owned(), |value| format!("{value:.3}"));
                let side = if is_minimum { "least" } else { "most" };
                misses.push(format!("{score} is {value}, and must be at {side} {limit}"));
            }
        }
        let parts = 1 + self.thresholds.len();
        let earned = f64::from(points_max) * (parts - misses.len()) as f64 / parts as f64;
        self.points =
            self.is_correct.map(|is_correct| if is_correct { (earned * 100.0).round() / 100.0 } else { 0.0 });
        if self.verdict == Verdict::Pass && !misses.is_empty() {
            let explanation = format!("The replies are correct, but {}.", misses.join("; "));
            self.verdict = Violation::new("threshold missed", explanation).into();
        }
    }
}

fn thresholds(settings: &RunSettings, workload: &dyn Workload) -> Vec<Threshold> {
    let common = [
        settings.availability_min.map(|limit| Threshold { score: "availability", limit, is_minimum: true }),
        Threshold::at_most("messages_per_operation", settings.messages_per_operation_max),
        Threshold::at_most("reply_latency_median_ms", settings.reply_latency_median_max),
        Threshold::at_most("reply_latency_max_ms", settings.reply_latency_max),
    ];
    common.into_iter().flatten().chain(workload.thresholds()).collect()
}

/// A node that refuses every write breaks no promise, but it must not pass.
fn unserved_class(settings: &RunSettings, workload: &dyn Workload, history: &History) -> Option<Verdict> {
    let operations = history.operations.iter();
    let succeeded: BTreeSet<&str> = operations
        .clone()
        .filter(|it| it.reply().is_some())
        .map(|it| workload.request_class(it))
        .collect_set();
    let (index, example) =
        operations.clone().enumerate().rfind(|(_, it)| !succeeded.contains(workload.request_class(it)))?;
    let class = workload.request_class(example);
    // Errors that are proper answers may be all that a correct node can give in a short run.
    let has_answered =
        operations.filter(|it| workload.request_class(it) == class).any(|it| workload.is_served(it));
    let (Completion::Fail(error) | Completion::Info(error)) = &example.completion else { return None };
    let (name, cause) = match is_unanswered(example) {
        true => {
            ("no reply", "got no reply. Does the node answer it, and flush stdout afterwards?".to_owned())
        }
        false => ("request refused", format!("got error {}: {}", error.code, quote(&error.text))),
    };
    let explanation = format!("No {class} request succeeded. The last {cause}");
    Some(if has_answered || settings.drops_messages() || error.code == protocol::TEMPORARILY_UNAVAILABLE {
        Verdict::Undecided(format!("{explanation}\n{MORE_TIME}"))
    } else {
        Violation::new(name, explanation).showing(index, "").into()
    })
}

fn too_few_served(requests: usize, served: usize) -> Option<Verdict> {
    (served < SERVED_MIN || (served as f64) < SERVED_SHARE_MIN * requests as f64).then(|| {
        Verdict::Undecided(format!(
            "Only {served} of {requests} requests succeeded; a verdict needs {SERVED_MIN}, and a tenth of all.\n{MORE_TIME}"
        ))
    })
}

const MORE_TIME: &str =
    "If the nodes need longer, as to elect a leader, raise --time-limit; or try fewer faults.";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ErrorReply;
    use crate::workload::RequestContext;
    use serde_json::{Value, json};

    struct Lenient;

    impl Workload for Lenient {
        fn request(&mut self, _turn: &mut RequestContext) -> Value {
            Value::Null
        }

        fn check_reply(&self, _request: &Value, _reply: &Value) -> Result<(), String> {
            Ok(())
        }

        fn judge(&self, _history: &History) -> Verdict {
            Verdict::Pass
        }
    }

    /// Grades `served` reads, and `refused` requests of type `kind`, with 100 messages.
    fn graded(flags: &str, served: usize, refused: usize, kind: &str) -> RunGrade {
        let mut history = History::default();
        for _ in 0..served {
            history.then(0, json!({"type": "read"}), Completion::Ok(json!({})));
        }
        for _ in 0..refused {
            history.then(
                0,
                json!({"type": kind}),
                Completion::Fail(ErrorReply { code: 10, text: String::new() }),
            );
        }
        grade(&RunSettings::of(flags).unwrap(), &Lenient, &history, None, 100)
    }

    /// Too few successes, too small a share, or a type that never succeeds keep a run from passing.
    #[test]
    fn doing_nothing_does_not_pass() {
        assert_eq!(graded("", 10, 90, "read").points, Some(100.0));
        assert_eq!(graded("", 0, 0, "read").is_correct, None);
        assert_eq!(graded("", 9, 0, "read").is_correct, None);
        assert_eq!(graded("", 10, 91, "read").points, None);
        assert_eq!(graded("", 50, 5, "add").points, Some(0.0));
        assert_eq!(graded("--partitions", 50, 5, "add").is_correct, None);
    }

    /// A missed threshold fails the run, and costs only its part of the points.
    #[test]
    fn thresholds_share_the_points() {
        let grade = graded("--points 30 --availability 0.8 --messages-per-operation-max 1.5", 40, 10, "read");
        assert!(matches!(&grade.verdict, Verdict::Fail(violation) if violation.name == "threshold missed"));
        assert_eq!((grade.is_correct, grade.points), (Some(true), Some(20.0)));
        assert_eq!(grade.score("messages_per_operation"), Some(2.0));
        assert_eq!(grade.score("reply_latency_median_ms"), Some(5.0));
    }
}
