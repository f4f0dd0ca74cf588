//! Finds the failing schedules: those that are not paused, and whose last result is a failure.
//!
//! A run enters the history in a transaction that also writes its schedule's state. So one scan of the states shows which histories
//! have changed, and only those are read again.

use super::history::RecentRuns;
use super::schedule_url;
use crate::model::{RunOutcome, ScheduleState};
use crate::store::{STATES, SchedulerClient, parse_key_name};
use client::{Error, Record, Revision};
use futures_util::{StreamExt, TryStreamExt, stream};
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

pub(super) async fn find_problems(host: Host, _caller: Caller) -> Result<Vec<HealthProblem>, Failure> {
    let problems = find_failing(&host).await?.into_iter().map(|(name, why)| {
        HealthProblem::new(Tone::Critical, format!("Schedule {name} is failing: {why}"), schedule_url(&name))
    });
    Ok(problems.collect())
}

/// The reasons, by the schedules' names.
pub(super) async fn find_failing(host: &Host) -> Result<BTreeMap<String, String>, Error> {
    let (schedules, cache) = (SchedulerClient::new(host.client()), host.shared::<FailingScheduleCache>());
    let states = schedules.scan_records(STATES).await?.into_iter();
    let mut changed: HashMap<_, _> =
        states.filter_map(|state| Some((parse_key_name(&state.key, STATES)?, state))).collect();
    let mut failing = BTreeMap::new();
    cache.0.lock().retain(|name, (revision, why)| {
        let is_current = changed.get(name).is_some_and(|state| state.revision == *revision);
        if is_current {
            changed.remove(name);
            failing.extend(why.clone().map(|why| (name.clone(), why)));
        }
        is_current
    });
    let reads = Vec::from_iter(changed.iter().map(|(name, state)| cache.refresh(&schedules, name, state)));
    let found: Vec<_> = stream::iter(reads).buffer_unordered(CONCURRENT_READS_MAX).try_collect().await?;
    failing.extend(found.into_iter().flatten());
    Ok(failing)
}

impl FailingScheduleCache {
    /// Returns the name and the reason if the schedule is failing. The entry stays even if the caller times out on others.
    async fn refresh(
        &self,
        schedules: &SchedulerClient,
        name: &str,
        state: &Record,
    ) -> Result<Option<(String, String)>, Error> {
        let is_paused = from_json::<ScheduleState>(&state.value).is_some_and(|state| state.is_paused);
        let last = if is_paused { None } else { RecentRuns::read(schedules, name).await?.last_result() };
        let why = last.filter(|run| run.outcome == RunOutcome::Failed).map(|run| run.why);
        self.0.lock().insert(name.to_owned(), (state.revision, why.clone()));
        Ok(why.map(|why| (name.to_owned(), why)))
    }
}
