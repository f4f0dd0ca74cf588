//! Finds the failing schedules: those that are not paused, and whose last result is a failure.
//!
//! A run enters the history in a transaction that also writes its schedule's state. So one scan of the states shows which histories
//! have changed, and only those are read again.

use super::history::RecentRuns;
use super::summary::schedule_url;
use crate::model::{RunOutcome, ScheduleState};
use crate::store::{STATES, SchedulerClient, parse_key_name};
use client::{Error, Record, Revision};
use common::btree::CollectBTree;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use service_host::html::Tone;
use service_host::{Caller, Failure, HealthProblem, Host};
use service_recipes::from_json;
use std::collections::{BTreeMap, HashMap};

/// The most histories that are read at once.
const CONCURRENT_READS_MAX: usize = 64;

/// For each schedule that exists, why it was failing at a revision of its state, if it was.
#[derive(Default)]
struct FailingScheduleCache(Mutex<HashMap<String, (Revision, Option<String>)>>);

/// What a check of all schedules has found, by their names.
#[derive(Default)]
pub(super) struct ScheduleHealthReport {
    /// Why each failing schedule fails.
    pub(super) failing: BTreeMap<String, String>,
    /// The schedules whose histories could not be read. The next check reads them again.
    unchecked: BTreeMap<String, Error>,
}

pub(super) async fn find_problems(host: Host, _caller: Caller) -> Result<Vec<HealthProblem>, Failure> {
    let report = check_schedules(&host).await?;
    let warning =
        report.warning().map(|text| HealthProblem::new(Tone::Warning, text, "/schedule?failing=true"));
    let problems = report.failing.into_iter().map(|(name, why)| {
        HealthProblem::new(Tone::Critical, format!("Schedule {name} is failing: {why}"), schedule_url(&name))
    });
    Ok(problems.chain(warning).collect())
}

/// Fails only if the schedules cannot be listed.
pub(super) async fn check_schedules(host: &Host) -> Result<ScheduleHealthReport, Error> {
    let (schedules, cache) = (SchedulerClient::new(host.client()), host.shared::<FailingScheduleCache>());
    let states = schedules.scan_records(STATES).await?.into_iter();
    let mut changed =
        states.filter_map(|state| Some((parse_key_name(&state.key, STATES)?, state))).collect_map();
    let mut report = ScheduleHealthReport::default();
    cache.0.lock().retain(|name, (revision, why)| {
        let is_current = changed.get(name).is_some_and(|state| state.revision == *revision);
        if is_current {
            changed.remove(name);
            report.failing.extend(why.clone().map(|why| (name.clone(), why)));
        }
        is_current
    });
    let reads = Vec::from_iter(changed.iter().map(|(name, state)| cache.refresh(&schedules, name, state)));
    let results: Vec<_> = stream::iter(reads).buffered(CONCURRENT_READS_MAX).collect().await;
    changed.into_keys().zip(results).for_each(|(name, result)| report.add(name, result));
    Ok(report)
}

impl ScheduleHealthReport {
    /// Says that the report is incomplete, if it is.
    pub(super) fn warning(&self) -> Option<String> {
        let (name, error) = self.unchecked.first_key_value()?;
        Some(match self.unchecked.len() - 1 {
            0 => format!("Schedule {name} cannot be checked: {error}"),
            others => format!("Schedule {name} and {others} more cannot be checked: {error}"),
        })
    }

    fn add(&mut self, name: String, result: Result<Option<String>, Error>) {
        match result {
            Ok(why) => self.failing.extend(why.map(|why| (name, why))),
            Err(error) => {
                self.unchecked.insert(name, error);
            }
        }
    }
}

impl FailingScheduleCache {
    /// Returns the reason if the schedule is failing. The entry stays even if the caller times out on others.
    async fn refresh(
        &self,
        schedules: &SchedulerClient,
        name: &str,
        state: &Record,
    ) -> Result<Option<String>, Error> {
        let is_paused = from_json::<ScheduleState>(&state.value).is_some_and(|state| state.is_paused);
        let last = if is_paused { None } else { RecentRuns::read(schedules, name).await?.last_result() };
        let why = last.filter(|run| run.outcome == RunOutcome::Failed).map(|run| run.why);
        self.0.lock().insert(name.to_owned(), (state.revision, why.clone()));
        Ok(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unreadable histories make one warning, and hide no failing schedule.
    #[test]
    fn a_failed_read_hides_no_other_schedule() {
        let mut report = ScheduleHealthReport::default();
        report.add("a".into(), Ok(None));
        assert_eq!(report.warning(), None);
        report.add("b".into(), Err(Error::NotFound));
        report.add("c".into(), Ok(Some("exit code 1".into())));
        report.add("d".into(), Err(Error::NotFound));
        assert_eq!(report.warning().unwrap(), "Schedule b and 1 more cannot be checked: key does not exist");
        assert_eq!(Vec::from_iter(report.failing.into_keys()), ["c"]);
    }
}
