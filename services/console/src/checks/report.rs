//! Merges the checks' results into one list of problems. A check without a result never counts as passed. Pure.

use super::cluster::BackupStatus;
use crate::cached_check::CheckResult;
use crate::format::format_count_with_noun;
use cluster_doctor::{ClusterDiagnosis, DoctorFinding, FindingSeverity, RepairPage};
use common::sort::SortIndirect;
use common::units::format_duration_ms;
use service_host::HealthProblem;
use service_host::html::Tone;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most problems that are listed for one service, and for the cluster.
const SERVICE_PROBLEMS_MAX: usize = 5;
const CLUSTER_PROBLEMS_MAX: usize = 20;

/// A service's problems, as far as Overview needs them.
pub(super) struct ServiceProblems {
    /// One more than are listed, which gives the tone of the rest.
    worst: Vec<HealthProblem>,
    count: usize,
}

/// A row of Overview's list.
#[derive(Debug)]
pub(crate) struct ListedProblem {
    pub(crate) tone: Tone,
    /// The check or page that reports it.
    pub(crate) source: &'static str,
    pub(crate) summary: String,
    /// Has commands between backticks.
    pub(crate) remedy: Option<String>,
    pub(crate) repair_page: Option<RepairPage>,
    pub(crate) url: Option<String>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct ProblemReport {
    /// The worst first.
    pub(crate) problems: Vec<ListedProblem>,
    /// Includes the problems that are not listed one by one.
    pub(crate) count: usize,
    /// The checks that failed, by reason.
    pub(crate) failed_checks: BTreeMap<String, Vec<&'static str>>,
    /// Whether a check has no result yet.
    pub(crate) is_pending: bool,
    /// Whether the caller's token excludes a check.
    pub(crate) is_restricted: bool,
    pub(crate) backups: Option<Arc<BackupStatus>>,
}

impl ServiceProblems {
    pub(super) fn new(mut problems: Vec<HealthProblem>) -> Self {
        problems.sort_unstable();
        Self {
            count: problems.len(),
            worst: problems.iter().take(SERVICE_PROBLEMS_MAX + 1).cloned().collect(),
        }
    }
}

impl ListedProblem {
    fn from_finding(finding: &DoctorFinding) -> Option<Self> {
        let tone = match finding.level {
            FindingSeverity::Ok => return None,
            FindingSeverity::Warning => Tone::Warning,
            FindingSeverity::Bad => Tone::Critical,
        };
        let summary = format!("{}: {}", finding.check, finding.saw);
        Some(Self {
            tone,
            source: "Doctor",
            summary,
            remedy: finding.advice.clone(),
            repair_page: finding.repair_page,
            url: None,
        })
    }
}

impl ProblemReport {
    pub(super) fn add_diagnosis(&mut self, result: Option<CheckResult<ClusterDiagnosis>>) {
        let Some(diagnosis) = self.record_result("the cluster", result) else { return };
        let mut problems = Vec::from_iter(diagnosis.findings.iter().filter_map(ListedProblem::from_finding));
        problems.sort_indirect_by_key(|problem| problem.tone);
        let count = problems.len();
        problems.truncate(CLUSTER_PROBLEMS_MAX + 1);
        if let Some(rest) = problems.get_mut(CLUSTER_PROBLEMS_MAX) {
            rest.summary = format!("and {} more", count - CLUSTER_PROBLEMS_MAX);
            rest.remedy = Some("`flotilla doctor` lists all".to_owned());
            rest.repair_page = None;
        }
        self.count += count;
        self.problems.extend(problems);
        for subject in &diagnosis.unchecked {
            self.failed_checks.entry("a node sent no report".to_owned()).or_default().push(subject);
        }
    }

    pub(super) fn add_backups(&mut self, result: Option<CheckResult<BackupStatus>>) {
        self.backups = self.record_result("backups", result);
        let Some(status) = &self.backups else { return };
        let overdue = status.is_overdue.then(|| match status.last_good_age_ms() {
            Some(age_ms) => {
                format!("A backup is overdue: the last good one is {} old.", format_duration_ms(age_ms))
            }
            None => "A backup is overdue: the schedule has not made a good one yet.".to_owned(),
        });
        let failing = status.last_failure.as_ref().filter(|_| status.failures > 0).map(|why| {
            format!(
                "{} failed in a row, the last on {why}",
                format_count_with_noun(status.failures, "scheduled backup")
            )
        });
        for summary in overdue.into_iter().chain(failing) {
            let remedy = Some("`flotilla backup schedule` shows the schedule and its destination".to_owned());
            self.problems.push(ListedProblem {
                tone: Tone::Warning,
                source: "Backups",
                summary,
                remedy,
                repair_page: Some(RepairPage::OVERDUE_BACKUP),
                url: None,
            });
            self.count += 1;
        }
    }

    /// `source` is the title of the page at `/<name>`.
    pub(super) fn add_service(
        &mut self,
        source: &'static str,
        name: &str,
        result: Option<CheckResult<ServiceProblems>>,
    ) {
        let Some(service) = self.record_result(source, result) else { return };
        self.count += service.count;
        self.problems.extend(service.worst.iter().enumerate().map(|(index, problem)| {
            let (summary, url) = match index {
                SERVICE_PROBLEMS_MAX => (format!("and {} more", service.count - index), format!("/{name}")),
                _ => (problem.summary.clone(), problem.url.clone()),
            };
            ListedProblem {
                tone: problem.tone,
                source,
                summary,
                remedy: None,
                repair_page: None,
                url: Some(url),
            }
        }));
    }

    /// A sentence for the page's heading, unless nothing is known to be wrong.
    pub(crate) fn headline(&self) -> Option<(Tone, String)> {
        let failed = self.failed_checks.values().map(Vec::len).sum::<usize>() as u64;
        match self.problems.iter().map(|problem| problem.tone).min() {
            Some(tone) => Some((tone, format!("{}.", format_count_with_noun(self.count as u64, "problem")))),
            None if failed > 0 => {
                Some((Tone::Warning, format!("{} failed.", format_count_with_noun(failed, "check"))))
            }
            None => None,
        }
    }

    fn record_result<T>(&mut self, check: &'static str, result: Option<CheckResult<T>>) -> Option<Arc<T>> {
        match result {
            Some(Ok(value)) => return Some(value),
            Some(Err(why)) => self.failed_checks.entry(why).or_default().push(check),
            None => self.is_pending = true,
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of many problems the worst are listed, all are counted, and a link leads to the rest.
    #[test]
    fn a_service_cannot_fill_the_page() {
        let mut problems = vec![HealthProblem::new(Tone::Warning, "lags", "/topics/a"); 999];
        problems.push(HealthProblem::new(Tone::Critical, "lost", "/topics/b"));
        let mut report = ProblemReport::default();
        report.add_service("Topics", "topics", Some(Ok(Arc::new(ServiceProblems::new(problems)))));
        let summaries = Vec::from_iter(report.problems.iter().map(|problem| problem.summary.as_str()));
        assert_eq!(summaries, ["lost", "lags", "lags", "lags", "lags", "and 995 more"]);
        assert_eq!(report.problems[5].url.as_deref(), Some("/topics"));
        assert_eq!(report.headline(), Some((Tone::Critical, "1,000 problems.".to_owned())));
    }

    /// A check that failed reaches the headline, and one without a result keeps the report open.
    #[test]
    fn no_result_is_not_healthy() {
        let mut report = ProblemReport::default();
        report.add_diagnosis(None);
        report.add_service("Topics", "topics", Some(Err("no quorum".to_owned())));
        assert!(report.is_pending);
        assert_eq!(report.headline(), Some((Tone::Warning, "1 check failed.".to_owned())));
    }

    /// A schedule's age does not pass for that of a backup.
    #[test]
    fn a_schedule_that_never_succeeds_is_a_problem() {
        let status = r#"{"age_ms":9000000,"is_overdue":true,"failures":2,"last_failure":"n1: disk is full"}"#;
        let mut report = ProblemReport::default();
        report.add_backups(Some(Ok(Arc::new(serde_json::from_str(status).unwrap()))));
        assert!(report.problems[0].summary.ends_with("not made a good one yet."));
        assert_eq!(
            report.problems[1].summary,
            "2 scheduled backups failed in a row, the last on n1: disk is full"
        );
    }
}
