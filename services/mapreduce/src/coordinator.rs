//! Drives all jobs, on one node at a time. The coordinator is stateless: the node that takes over resumes from the state in
//! the store.
//!
//! Every submit, cancel and delete is fenced by the job's record as it was read. A coordinator that was paused therefore
//! cannot change a job that has since ended, or a later job with the same id.

use crate::SPACE;
use crate::course::{Moment, Next, Told, next, plan};
use crate::record::{Counters, End, Output, Record, Runs, State, Step, What};
use crate::store::{Kept, Store, WORK_PREFIX, work_name};
use client::Error;
use service_host::{Failure, Host};
use service_recipes::Duty;
use service_work::{Fence, JobWatch, Known, Order, Orders};
use std::collections::HashSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The key that elects the coordinator's node, and how often to check whether the jobs' space exists yet.
const DUTY: &str = "tasks/coordinator";
const USE_PACE: Duration = Duration::from_secs(1);

/// How often to list jobs if the watch reports nothing.
const LOOK_PACE: Duration = Duration::from_secs(10);

/// How often to poll a job whose tasks do not change: it may have been cancelled, or a task may have become slow.
const PACE: Duration = Duration::from_secs(1);

/// The minimum delay between polls of a job, per task: each poll reads all tasks.
const PAUSE_PER_TASK: Duration = Duration::from_micros(200);

/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How many attempts at a task may lose their worker. Failures of the task itself are counted separately.
const ATTEMPTS_MAX: u32 = 100;

/// The name of the cleanup task, and the timeout for it and for the tasks that it waits for.
const TIDY: &str = "tidy";
const TIDY_TIME: Duration = Duration::from_secs(10);

/// The maximum number of finished jobs to retain.
const JOBS_KEPT_MAX: usize = 200;

#[derive(Clone)]
struct Coordinator {
    store: Store,
    orders: Orders,
    /// One watch for the tasks of all jobs.
    tasks: JobWatch,
}

/// The service's task: runs on every node, and the elected node drives the jobs.
pub(crate) async fn coordinate(host: Host) -> Result<(), Failure> {
    // A cluster without jobs has no space for them, and is not written to.
    let jobs = host.client().space(SPACE);
    while !matches!(jobs.get(DUTY).await, Ok(_) | Err(Error::NotFound)) {
        sleep(USE_PACE).await;
    }
    let coordinator = Coordinator {
        store: Store::on(&host),
        orders: Orders::new(host.client()),
        tasks: JobWatch::default(),
    };
    let duty = Duty::new(&jobs, DUTY, host.node().to_string());
    loop {
        let mut turn = duty.begin().await;
        let work = async {
            tokio::select! {
                ended = drive_all(&host, &coordinator) => ended,
                error = coordinator.tasks.follow(host.client(), WORK_PREFIX) => Err(error.into()),
                () = host.stopping() => Ok(()),
            }
        };
        if let Some(ended) = duty.run(&mut turn, work).await {
            duty.end(turn).await;
            return ended;
        }
    }
}

async fn drive_all(host: &Host, coordinator: &Coordinator) -> Result<(), Failure> {
    let (mut driven, mut driving) = (HashSet::new(), JoinSet::new());
    let mut watch = coordinator.store.watch().await?;
    loop {
        let jobs = coordinator.store.jobs().await?;
        coordinator.forget_old(&jobs).await?;
        for (id, record) in jobs {
            if !record.end.is_some_and(|end| end.is_tidy) && driven.insert(id.clone()) {
                let (coordinator, host) = (coordinator.clone(), host.clone());
                driving.spawn(async move {
                    // A spawned task could run once more after a pause, before the host has dropped this one.
                    if host.unless_paused(coordinator.see_through(&id)).await.is_err() {
                        tracing::debug!(id, "this node was paused; it reads the job again");
                    }
                    id
                });
            }
        }
        tokio::select! {
            changes = watch.next() => drop(changes?),
            Some(over) = driving.join_next() => drop(driven.remove(&over?)),
            () = sleep(LOOK_PACE) => {}
        }
    }
}

impl Coordinator {
    /// Drives a job to completion, retrying after errors.
    async fn see_through(&self, id: &str) {
        while let Err(error) = self.drive(id).await {
            // A failed fence only means that the job has changed.
            if !matches!(error, Error::VersionMismatch { .. }) {
                tracing::warn!(id, %error, "a job's next step failed; retrying");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn drive(&self, id: &str) -> Result<(), Error> {
        let work = work_name(id);
        loop {
            let Some((record, fence)) = self.store.fenced_job(id).await? else { return Ok(()) };
            if record.end.is_some() {
                return self.tidy(id, &record, fence).await;
            }
            // Before the tasks are read: a pause in between must not make them look slow.
            let now_ms = self.store.time().await?.earliest_ms();
            let mut subscription = self.tasks.subscribe(&work);
            let orders = self.orders.look(&work).await?;
            let runs = self.store.kept::<Runs>(id, Kept::Maps).await?;
            let outputs = self.store.kept::<Output>(id, Kept::Outputs).await?;
            let steps = next(&Moment {
                orders: &Told::all(&orders),
                runs: &runs.iter().map(|(number, runs)| (*number, runs.name.clone())).collect(),
                outputs: &outputs.keys().copied().collect(),
                now_ms,
            });
            if !steps.is_empty() {
                let counters = runs.values().map(|runs| &runs.counters);
                let counters = counters.chain(outputs.values().map(|output| &output.counters));
                self.take(id, (&record, fence), steps, &sum(counters)).await?;
                continue;
            }
            if timeout(PACE, subscription.changed()).await.is_ok() {
                sleep(PAUSE_PER_TASK * u32::try_from(orders.len()).unwrap_or(u32::MAX)).await;
            }
        }
    }

    async fn take(
        &self,
        id: &str,
        (record, fence): (&Record, Fence),
        steps: Vec<Next>,
        counters: &Counters,
    ) -> Result<(), Error> {
        let (fenced, mut orders) = (self.orders.fenced(fence), Vec::new());
        for step in steps {
            match step {
                Next::HandIn { name, what } => orders.push(order(id, record, name, what)),
                Next::CallOff(name) => fenced.cancel(&work_name(id), Some(&name)).await?,
                Next::Lose(number, name) => {
                    tracing::info!(id, number, "a map task's output was lost; running the task again");
                    self.store.lose(id, number, &name).await?;
                }
                Next::End(state, why) => return self.end(id, record, (state, why), counters).await,
            }
        }
        match fenced.hand_in(&orders).await {
            // A retry would be rejected too, for example because a file is missing.
            Err(Error::Rejected { message, .. }) => {
                self.end(id, record, (State::Failed, Some(message)), counters).await
            }
            handed_in => handed_in,
        }
    }

    /// Ends the job that was read as `record`, unless it has ended.
    async fn end(
        &self,
        id: &str,
        record: &Record,
        (state, why): (State, Option<String>),
        counters: &Counters,
    ) -> Result<(), Error> {
        let end = End { counters: counters.clone(), ..End::now(state, why, self.store.time().await?) };
        let finish = |current: &Record| {
            let is_running = current.secret == record.secret && current.end.is_none();
            is_running.then(|| Record { end: Some(end.clone()), ..current.clone() })
        };
        self.store.change(id, finish).await
    }

    /// Cancels a finished job's remaining tasks and removes its temporary data.
    async fn tidy(&self, id: &str, record: &Record, fence: Fence) -> Result<(), Error> {
        let Some(end) = record.end.as_ref().filter(|end| !end.is_tidy) else { return Ok(()) };
        let (work, fenced) = (work_name(id), self.orders.fenced(fence.clone()));
        let orders = self.orders.look(&work).await?;
        // Another node may already have done this step.
        if orders.iter().all(|known| known.order.name != TIDY) {
            fenced.cancel(&work, None).await?;
            // A task that is still running may be renaming the output files.
            self.until(&work, |known| !known.is_ending).await?;
        }
        if end.state != State::Done {
            let what = What { step: Step::Tidy, number: 0, plan: plan(&Told::all(&orders)) };
            fenced.hand_in(&[order(id, record, TIDY.to_owned(), what)]).await?;
            // A client waiting for the job may want to reuse the output folder. Without a worker, the folder is left as it
            // is.
            self.until(&work, |known| known.order.name != TIDY || known.state.is_over()).await?;
        }
        self.store.clear(id, &fence).await?;
        let tidy = |current: &Record| {
            let end = Some(End { is_tidy: true, ..end.clone() });
            (current == record).then(|| Record { end, ..record.clone() })
        };
        match self.store.change(id, tidy).await {
            Err(Error::NotFound) => Ok(()),
            changed => changed,
        }
    }

    /// Waits until all tasks satisfy `is_so`, for at most `TIDY_TIME`.
    async fn until(&self, work: &str, is_so: impl Fn(&Known) -> bool) -> Result<(), Error> {
        let become_so = async {
            let mut subscription = self.tasks.subscribe(work);
            while !self.orders.look(work).await?.iter().all(&is_so) {
                subscription.changed().await;
            }
            Ok(())
        };
        timeout(TIDY_TIME, become_so).await.unwrap_or(Ok(()))
    }

    /// Deletes the oldest finished jobs beyond the retention limit.
    async fn forget_old(&self, jobs: &[(String, Record)]) -> Result<(), Error> {
        for (id, listed) in surplus(jobs) {
            let found = self.store.fenced_job(id).await?;
            let Some((_, fence)) = found.filter(|(record, _)| record == listed) else { continue };
            let forgotten = async {
                self.orders.fenced(fence.clone()).forget(&work_name(id)).await?;
                self.store.forget(id, &fence).await
            };
            match forgotten.await {
                // Another coordinator has deleted it.
                Ok(()) | Err(Error::VersionMismatch { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The oldest finished jobs beyond [`JOBS_KEPT_MAX`].
fn surplus(jobs: &[(String, Record)]) -> Vec<&(String, Record)> {
    let tidy = jobs.iter().filter(|(_, record)| record.end.as_ref().is_some_and(|end| end.is_tidy));
    let mut tidy: Vec<_> = tidy.collect();
    tidy.sort_by_key(|(_, record)| record.submission_order());
    tidy.truncate(tidy.len().saturating_sub(JOBS_KEPT_MAX));
    tidy
}

fn order(id: &str, record: &Record, name: String, what: What) -> Order {
    // The reduce executor also merges and renames files.
    let kind = if matches!(what.step, Step::Plan | Step::Map) { "map" } else { "reduce" };
    let runs_programs = matches!(what.step, Step::Map | Step::Reduce);
    let what = serde_json::to_value(what).expect("names and numbers are always JSON");
    Order {
        files: if runs_programs { record.job.files.clone() } else { Vec::new() },
        attempts_max: ATTEMPTS_MAX,
        time_max_ms: record.job.attempt_ms_max,
        ..Order::new(work_name(id), name, kind, what)
    }
}

/// Sums the counters of all tasks.
fn sum<'a>(counters: impl Iterator<Item = &'a Counters>) -> Counters {
    let mut all = Counters::new();
    for (name, amount) in counters.flatten() {
        let counter = all.entry(name.clone()).or_default();
        *counter = counter.saturating_add(*amount);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{Job, Map};
    use client::ClusterTime;

    /// Retention removes the jobs that were submitted first, also if wall time went back between them.
    #[test]
    fn retention_ignores_wall_time() {
        let ended_job = |number: u64| {
            let job = Job::new(Map::Lines, None, vec!["in".to_owned()], "/out");
            let end = Some(End { is_tidy: true, ..End::now(State::Done, None, ClusterTime::exactly(0)) });
            // The first job is from an older release.
            let (since_ms, cluster_ms) = (1_000 - number, (number > 0).then_some(number));
            (
                number.to_string(),
                Record { job, secret: String::new(), since_ms, cluster_ms, is_whole: true, end },
            )
        };
        let jobs: Vec<_> = (0..JOBS_KEPT_MAX as u64 + 2).rev().map(ended_job).collect();
        assert_eq!(surplus(&jobs).iter().map(|(id, _)| id).collect::<Vec<_>>(), ["0", "1"]);
    }
}
