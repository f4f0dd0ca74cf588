//! Schedules in the cluster, and the handle by which people and programs make, change and look at them.
//!
//! | Key in the space `schedule` | Holds |
//! |---|---|
//! | `known/schedules/{name}` | what was asked for |
//! | `known/states/{name}` | how it goes on: until when it is decided, and which runs have not ended |
//! | `known/nodes/NODE` | that a node starts runs; the agreed wall time, which nodes of older releases read |
//! | `timelines/{name}` | the [`Timeline`]; a key of its own, because older releases refuse a state with further fields |
//! | `runs/{name}/ID` | a run that has ended |
//!
//! A run is a job of `service_work`, whose name says which one it is: so its program, its tries and its output are there.

use crate::clock::Reading;
use crate::model::{Decided, DueTimes, Ended, Ending, State};
use crate::preview::Preview;
use crate::schedule::{Schedule, check_name};
use crate::timeline::{Timeline, Timetable};
use crate::times::{self, Times};
use client::{Client, Code, Error, Expect, Operation, Reply, Transaction, Value};
use futures_util::{StreamExt, TryStreamExt, stream};
use schemars::JsonSchema;
use serde::Serialize;
use service_recipes::{bad_request, from_json, scan_prefix, to_json};
use service_work::{Fence, Line, Orders};
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::sleep;

/// The space in which schedules are, which is also the service's name.
pub const SPACE: &str = "schedule";

/// The pause after a transaction of which it is not known what became.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The tasks of so many runs are forgotten side by side: each takes several commits, one after the other.
const SIDE_BY_SIDE: usize = 16;

/// The name of a run's task in its job.
pub(crate) const TASK: &str = "run";

/// What begins all that nodes keep in mind.
pub(crate) const KNOWN: &str = "known/";
pub(crate) const SCHEDULES: &str = "known/schedules/";
pub(crate) const STATES: &str = "known/states/";
pub(crate) const NODES: &str = "known/nodes/";

pub(crate) const RUNS: &str = "runs/";

const TIMELINES: &str = "timelines/";

pub(crate) fn schedule_key(name: &str) -> String {
    format!("{SCHEDULES}{{{name}}}")
}

pub(crate) fn state_key(name: &str) -> String {
    format!("{STATES}{{{name}}}")
}

pub(crate) fn timeline_key(name: &str) -> String {
    format!("{TIMELINES}{{{name}}}")
}

pub(crate) fn runs_key(name: &str) -> String {
    format!("{RUNS}{{{name}}}/")
}

/// Under which name a schedule's files are held.
pub(crate) fn holder(name: &str) -> String {
    format!("{SPACE}/{name}")
}

/// The job of a run.
pub(crate) fn job(name: &str, id: &str) -> String {
    format!("{SPACE}/{name}/{id}")
}

/// The name in a key that ends with it in braces.
pub(crate) fn name_in(key: &[u8], prefix: &str) -> Option<String> {
    let key = str::from_utf8(key).ok()?;
    Some(key.strip_prefix(prefix)?.strip_prefix('{')?.strip_suffix('}')?.to_owned())
}

/// The schedules of a cluster. Clones are cheap and the same.
#[derive(Clone, Debug)]
pub struct Schedules {
    pub(crate) root: Client,
    pub(crate) space: Client,
    pub(crate) orders: Orders,
}

/// A schedule as it stands.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Known {
    /// Its name.
    pub name: String,
    /// What was asked for.
    pub schedule: Schedule,
    /// How it goes on.
    pub state: State,
    /// When it is due next, in ms since 1970.
    pub next_ms: Option<u64>,
}

impl Known {
    /// The next times, and what happens where clocks are changed.
    pub fn preview(&self, now_ms: u64, count: usize) -> Preview {
        let times = Times::new(&self.schedule.when, self.state.since_ms).unwrap_or(Times::Never);
        // After a step back of wall time, the times before the next one may be skipped.
        let decided_ms = self.next_ms.map_or(self.state.decided_ms, |next_ms| next_ms.saturating_sub(1));
        Preview::new(&times, now_ms.max(decided_ms), count)
    }
}

/// A schedule as it was read, with what its keys must be for a change.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) schedule: Schedule,
    pub(crate) schedule_value: Value,
    pub(crate) state: State,
    pub(crate) state_value: Value,
    /// `None` until this release first changes the state.
    pub(crate) timeline: Option<Timeline>,
    timeline_value: Option<Value>,
}

impl Found {
    /// The state and the timeline, in line with the current wall time. Every change starts from these.
    pub(crate) fn adjusted(&self, reading: Reading) -> (State, Timeline) {
        let mut state = self.state.clone();
        let mut timeline = self.timeline.clone().unwrap_or_else(|| Timeline::new(&state, reading.time));
        timeline.adjust(&mut state, &self.schedule.when, reading);
        (state, timeline)
    }

    /// The same, [repaired](Timeline::repair) as well.
    pub(crate) fn repaired(&self, reading: Reading) -> (State, Timeline) {
        let (mut state, mut timeline) = self.adjusted(reading);
        timeline.repair(&mut state, &self.schedule.when, reading.time.wall_ms());
        (state, timeline)
    }

    /// Holds while the schedule's state is as it was found.
    pub(crate) fn fence(&self, name: &str) -> Fence {
        Fence::new(SPACE, state_key(name), &self.state_value)
    }
}

/// Adds the conditions that a schedule is as it was `found`, and the writes of its next state.
pub(crate) fn replacing(
    transaction: Transaction,
    name: &str,
    found: Option<&Found>,
    (state, timeline): (&State, &Timeline),
) -> Transaction {
    let changed = transaction
        .when(schedule_key(name), Value::unchanged(found.map(|found| &found.schedule_value)))
        .when(state_key(name), Value::unchanged(found.map(|found| &found.state_value)))
        .put(state_key(name), to_json(state));
    let Some(found) = found else { return changed.put(timeline_key(name), to_json(timeline)) };
    let changed = changed.when(timeline_key(name), Value::unchanged(found.timeline_value.as_ref()));
    match found.timeline.as_ref() == Some(timeline) {
        true => changed,
        false => changed.put(timeline_key(name), to_json(timeline)),
    }
}

impl Schedules {
    /// The schedules of a cluster, whatever space `client` has its keys in.
    pub fn new(client: &Client) -> Self {
        Self { root: client.clone(), space: client.space(SPACE), orders: Orders::new(client) }
    }

    /// The cluster's agreed wall time, in ms since 1970: schedules go by that, not by the clock of who asks.
    ///
    /// # Errors
    /// Where no node can be reached.
    pub async fn now_ms(&self) -> Result<u64, Error> {
        Ok(self.root.time().await?.wall_ms())
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Option<Found>, Error> {
        let keys = [schedule_key(name), state_key(name), timeline_key(name)];
        let mut found = Vec::new();
        for value in self.space.batch(keys.iter().map(Operation::get)).await {
            match value {
                Ok(Reply::Value(value)) => found.push(value),
                Ok(_) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        let Ok([Some(schedule_value), Some(state_value), timeline_value]) = <[_; 3]>::try_from(found) else {
            return Ok(None);
        };
        let (schedule, state) = (from_json(&schedule_value.bytes), from_json(&state_value.bytes));
        let Some((schedule, state)) = schedule.zip(state) else {
            return Err(bad_request(format!("this schedule was written by another build: {name}")));
        };
        let timeline = timeline_value.as_ref().and_then(|value| from_json(&value.bytes));
        Ok(Some(Found { schedule, schedule_value, state, state_value, timeline, timeline_value }))
    }

    /// One schedule.
    ///
    /// # Errors
    /// As any read.
    pub async fn get(&self, name: &str) -> Result<Option<Known>, Error> {
        check_name(name)?;
        Ok(self
            .find(name)
            .await?
            .map(|found| known(name.to_owned(), found.schedule, found.state, found.timeline)))
    }

    /// All schedules, by their names.
    ///
    /// # Errors
    /// As any read.
    pub async fn all(&self) -> Result<Vec<Known>, Error> {
        let mut all = Vec::new();
        let schedules = self.list(SCHEDULES).await?;
        let by_key = |records: Vec<client::Record>| -> HashMap<Vec<u8>, _> {
            records.into_iter().map(|record| (record.key.to_vec(), record.value)).collect()
        };
        let (states, timelines) = (by_key(self.list(STATES).await?), by_key(self.list(TIMELINES).await?));
        for found in schedules {
            let Some(name) = name_in(&found.key, SCHEDULES) else { continue };
            let state = states.get(state_key(&name).as_bytes()).and_then(|state| from_json(state));
            let timeline =
                timelines.get(timeline_key(&name).as_bytes()).and_then(|timeline| from_json(timeline));
            if let Some((schedule, state)) = from_json(&found.value).zip(state) {
                all.push(known(name, schedule, state, timeline));
            }
        }
        Ok(all)
    }

    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<client::Record>, Error> {
        scan_prefix(&self.space, prefix).await
    }

    /// The runs that have ended, the latest first.
    ///
    /// # Errors
    /// As any read.
    pub async fn ended(&self, name: &str) -> Result<Vec<Ended>, Error> {
        check_name(name)?;
        Ok(self.history(name).await?.iter().filter_map(|found| from_json(&found.value)).collect())
    }

    /// The records of runs that have ended, the latest first.
    async fn history(&self, name: &str) -> Result<Vec<client::Record>, Error> {
        let mut records = self.list(&runs_key(name)).await?;
        if records.len() > 1 {
            let timeline = self.space.get(timeline_key(name)).await?;
            // Names from a clock that was ahead would stay the latest, and retention would remove the runs after them.
            if timeline
                .and_then(|value| from_json::<Timeline>(&value.bytes))
                .is_some_and(|timeline| timeline.has_rewound())
            {
                records.sort_by_key(|record| record.revision);
            }
        }
        records.reverse();
        Ok(records)
    }

    /// What the last try of a run has said.
    ///
    /// # Errors
    /// As any read.
    pub async fn log(&self, name: &str, id: &str) -> Result<Vec<Line>, Error> {
        match self.task(name, id).await? {
            Some(task) => self.orders.log(&job(name, id), TASK, task.attempt, 0).await,
            None => Ok(Vec::new()),
        }
    }

    /// Has a schedule's times pass without a run, or no more. What has begun goes on.
    ///
    /// # Errors
    /// [`Error::NotFound`] where there is no such schedule.
    pub async fn pause(&self, name: &str, is_paused: bool) -> Result<(), Error> {
        self.change(name, |state, now_ms| state.paused(is_paused, now_ms)).await
    }

    /// Has a run begin now, or after the one that goes on; its name.
    ///
    /// # Errors
    /// [`Error::NotFound`] where there is no such schedule.
    pub async fn run(&self, name: &str) -> Result<String, Error> {
        let now_ms = self.now_ms().await?;
        let id = format!("{}-{:03}-now", times::name(now_ms), now_ms % 1_000);
        self.add(name, &id, None).await?;
        Ok(id)
    }

    /// Adds a run of that name, unless there is or was one. A run that follows another schedule's has that schedule's fence as its
    /// `cause`: it is not added to a paused schedule, and fails with [`Error::VersionMismatch`] once the fence does not hold.
    pub(crate) async fn add(&self, name: &str, id: &str, cause: Option<&Fence>) -> Result<(), Error> {
        loop {
            let found = self.find(name).await?.ok_or(Error::NotFound)?;
            if found.state.is_paused && cause.is_some() {
                return Ok(());
            }
            // Where it has ended since the schedule was read, that has changed.
            if self.space.get(format!("{}{id}", runs_key(name))).await?.is_some() {
                return Ok(());
            }
            let time = self.root.fresh_time().await?;
            let (state, timeline) = found.adjusted(time.into());
            let decided = state.with_run(&found.schedule, id, time.wall_ms());
            if decided.state == state || self.commit(name, &found, (&decided, &timeline), cause).await? {
                return Ok(());
            }
            if let Some(cause) = cause {
                cause.check(&self.space).await?;
            }
        }
    }

    /// Calls a run off that has not ended; all of them where none is named.
    ///
    /// # Errors
    /// [`Error::NotFound`] where there is no such schedule.
    pub async fn cancel(&self, name: &str, id: Option<&str>) -> Result<(), Error> {
        self.change(name, |mut state, _| {
            for run in state.runs.iter_mut().filter(|run| id.is_none_or(|id| run.id == id)) {
                run.ending = run.ending.or(Some(Ending::Cancelled));
            }
            state
        })
        .await
    }

    /// Replaces a schedule's state by what `change` makes of it and the wall time.
    async fn change(&self, name: &str, change: impl Fn(State, u64) -> State) -> Result<(), Error> {
        check_name(name)?;
        loop {
            let found = self.find(name).await?.ok_or(Error::NotFound)?;
            let time = self.root.fresh_time().await?;
            let (state, timeline) = found.adjusted(time.into());
            let decided = Decided { state: change(state, time.wall_ms()), ended: Vec::new() };
            if self.commit(name, &found, (&decided, &timeline), None).await? {
                return Ok(());
            }
        }
    }

    /// Writes what was decided, where the schedule is as it was found and `fence` holds; whether it was written.
    pub(crate) async fn commit(
        &self,
        name: &str,
        found: &Found,
        (decided, timeline): (&Decided, &Timeline),
        fence: Option<&Fence>,
    ) -> Result<bool, Error> {
        let fenced =
            fence.map_or_else(|| self.space.transaction(), |fence| fence.transaction(&self.space, SPACE));
        let mut transaction = replacing(fenced, name, Some(found), (&decided.state, timeline));
        for ended in &decided.ended {
            transaction = transaction.put(format!("{}{}", runs_key(name), ended.id), to_json(ended));
        }
        committed(transaction.commit().await).await
    }

    /// Forgets all but the latest runs that have ended, and as many times that passed without one: a long run outlives many of those.
    pub(crate) async fn forget(&self, name: &str, keep: usize) -> Result<(), Error> {
        let ended = self.history(name).await?;
        let (mut kept, mut jobs, mut runs) = ([0, 0], Vec::new(), Vec::new());
        for found in &ended {
            let run = from_json::<Ended>(&found.value);
            let kept = &mut kept[usize::from(run.as_ref().is_some_and(|run| run.attempts > 0))];
            *kept += 1;
            if *kept > keep {
                jobs.extend(run.filter(Ended::had_turn).map(|run| job(name, &run.id)));
                let unchanged = Expect::Exactly { version: found.version, revision: found.revision };
                runs.push(Operation::delete(&found.key, unchanged));
            }
        }
        self.forget_jobs(jobs).await?;
        // Last, so that what was left is found again.
        for removed in self.space.batch(runs).await {
            match removed {
                Ok(_) | Err(Error::NotFound | Error::VersionMismatch { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Forgets the tasks of runs, with all that they have said.
    pub(crate) async fn forget_jobs(&self, jobs: Vec<String>) -> Result<(), Error> {
        let forgotten: Vec<_> = jobs.iter().map(|job| self.orders.forget(job)).collect();
        stream::iter(forgotten).buffer_unordered(SIDE_BY_SIDE).try_collect().await
    }
}

fn known(name: String, schedule: Schedule, state: State, timeline: Option<Timeline>) -> Known {
    let times = Times::new(&schedule.when, state.since_ms).ok().filter(|_| !state.is_paused);
    let next_ms = times.and_then(|times| match timeline {
        Some(timeline) => Timetable::new(times, timeline).next(state.decided_ms),
        None => times.next(state.decided_ms),
    });
    Known { name, schedule, state, next_ms }
}

/// Whether a transaction held. Where it is not known what became of it, what is there is read anew.
pub(crate) async fn committed(result: Result<client::Transacted, Error>) -> Result<bool, Error> {
    match result {
        Ok(transacted) => Ok(transacted.held),
        Err(Error::Indeterminate { .. }) => {
            sleep(RETRY_PAUSE).await;
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
