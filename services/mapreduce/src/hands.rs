//! The map and reduce executors that workers run, and the code that all phases share.

mod finish;
mod map;
mod plan;
mod reduce;

use crate::depot::{self, Depot};
use crate::engine::error::Error;
use crate::engine::keys::KeyFormat;
use crate::engine::program::Program;
use crate::engine::report::Report;
use crate::engine::stop::Stop;
use crate::record::{Counters, Made, Record, Step, TIMED_OUT, What};
use crate::store::{Store, id_of};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use service_work::{Cause, Hand, Stream, Trouble, Turn};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

/// How often an attempt reports its progress.
const PACE: Duration = Duration::from_millis(500);

/// The executors with which a worker runs MapReduce tasks. Workers on other machines fetch its map output at `listen`, such
/// as `10.0.0.7:0`; on a single machine, [`LOOPBACK`](service_work::LOOPBACK) is enough.
pub fn hands(listen: &str) -> Vec<Arc<dyn Hand>> {
    let depot = Arc::new(Depot::new(listen.to_owned()));
    vec![
        Arc::new(MapReduce { kind: "map", depot: depot.clone() }),
        Arc::new(MapReduce { kind: "reduce", depot }),
    ]
}

struct MapReduce {
    kind: &'static str,
    depot: Arc<Depot>,
}

impl Hand for MapReduce {
    fn kind(&self) -> &'static str {
        self.kind
    }

    fn work(&self, turn: Turn) -> BoxFuture<'static, Result<Value, Trouble>> {
        Box::pin(work(self.depot.clone(), turn))
    }
}

/// One attempt at a task of a job.
struct Attempt {
    turn: Turn,
    depot: Arc<Depot>,
    store: Store,
    id: String,
    /// The job's record, with the key-settings marker removed from its commands.
    record: Arc<Record>,
    keys: Option<Box<KeyFormat>>,
    what: What,
}

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum Failure {
    /// The task itself failed.
    Work(#[from] Error),
    /// A request to the cluster failed, which is not the task's fault.
    Cluster(#[from] client::Error),
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Work(error.into())
    }
}

async fn work(depot: Arc<Depot>, turn: Turn) -> Result<Value, Trouble> {
    let began = Instant::now();
    let what = serde_json::from_value(turn.order().what.clone());
    let what: What = what.map_err(|error| Trouble::Never(format!("invalid MapReduce task: {error}")))?;
    let id =
        id_of(&turn.order().job).ok_or_else(|| Trouble::Never("this job is another service's".to_owned()))?;
    let store = Store::new(turn.client());
    let mut record = store.job(&id).await?.ok_or_else(|| Trouble::Never("the job was deleted".to_owned()))?;
    let mut keys = None;
    if let Some(job) = record.job.without_key_fields() {
        keys = Some(Box::new(KeyFormat::new(&job.variables).map_err(Trouble::Never)?));
        record.job = job;
    }
    let attempt = Attempt { turn, depot, store, id, record: Arc::new(record), keys, what };
    if attempt.depot.wants_sweep().await {
        attempt.sweep().await?;
    }
    let made = match what.step {
        Step::Plan => attempt.plan().await,
        Step::Map => attempt.map().await,
        Step::Reduce => attempt.reduce().await,
        Step::Finish => attempt.finish().await,
        Step::Tidy => attempt.tidy().await,
    };
    match made {
        Ok(made) => {
            let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
            Ok(serde_json::to_value(Made { took_ms, ..made }).expect("names and numbers are always JSON"))
        }
        Err(Failure::Cluster(error)) => Err(error.into()),
        Err(Failure::Work(error)) => Err(attempt.trouble(error).await),
    }
}

impl Attempt {
    /// Removes the local data of finished jobs, whose last task may have run on another machine.
    async fn sweep(&self) -> Result<(), client::Error> {
        for id in depot::left(self.turn.folder()) {
            let found = self.store.job(&id).await?;
            if let Some(record) = found.filter(|record| record.end.is_some()) {
                depot::clear(self.turn.folder(), &id, &record);
            }
        }
        Ok(())
    }

    /// Decides whether to retry. A task may fail as often as the job allows; lost workers do not count.
    async fn trouble(&self, error: Error) -> Trouble {
        let why = match (&error, self.turn.cause(), self.record.job.attempt_ms_max) {
            (Error::Over, Some(Cause::Late), Some(limit_ms)) => {
                format!("{TIMED_OUT}: took longer than {limit_ms} ms")
            }
            _ => error.to_string(),
        };
        self.turn.say(&why);
        match error {
            Error::Over if self.turn.cause() != Some(Cause::Late) => Trouble::Again(why),
            Error::Never(_) => Trouble::Never(why),
            Error::Over | Error::Again(_) => {
                // Failures are counted over all executions of a task.
                let name = &self.turn.order().name;
                let task = name.rsplit_once('/').map_or(&**name, |(task, _)| task);
                match self.store.failed(&self.id, task).await {
                    Ok(times) if times >= self.record.job.failures_max.into() => Trouble::Never(why),
                    _ => Trouble::Again(why),
                }
            }
        }
    }

    /// Runs `work` on a blocking thread, reports its progress, and cancels it when the attempt ends.
    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Report, &Stop) -> Result<T, Error> + Send + 'static,
    ) -> Result<(T, Counters), Failure> {
        let turn = self.turn.clone();
        let report = Arc::new(Report::new(move |bytes| turn.write(Stream::Stdout, bytes)));
        let end = End(Stop::default());
        let mut working = {
            let (report, stop) = (report.clone(), end.0.clone());
            spawn_blocking(move || work(&report, &stop))
        };
        loop {
            tokio::select! {
                done = &mut working => {
                    let done = done.map_err(|error| Error::Again(format!("the task panicked: {error}")))??;
                    return Ok((done, report.counted()));
                }
                () = self.turn.over() => {
                    end.0.stop();
                    drop((&mut working).await);
                    return Err(Error::Over.into());
                }
                () = sleep(PACE) => self.turn.progress(json!({ "part": report.progress() })),
            }
        }
    }

    /// The working directory and environment of the job's programs, with Hadoop's variable names.
    fn program(&self) -> Program {
        let job = &self.record.job;
        let What { step, number, .. } = self.what;
        let is_map = if step == Step::Map { "true" } else { "false" };
        let kind = if step == Step::Map { 'm' } else { 'r' };
        let task = format!("task_{}_{kind}_{number:06}", self.id);
        let own = [
            ("mapreduce_job_id", format!("job_{}", self.id)),
            ("mapreduce_job_name", job.name.clone()),
            ("mapreduce_task_attempt_id", format!("{task}_{}", self.turn.attempt())),
            ("mapreduce_task_id", task),
            ("mapreduce_task_partition", number.to_string()),
            ("mapreduce_task_ismap", is_map.to_owned()),
            ("mapreduce_job_reduces", self.what.plan.map_or(0, |plan| plan.reducers).to_string()),
        ];
        let mut environment = self.turn.environment().clone();
        own.into_iter().for_each(|(name, value)| environment.set(name, value));
        job.variables.iter().for_each(|(name, value)| environment.set(name, value));
        Program { command: String::new(), folder: self.turn.folder().to_owned(), environment }
    }

    /// A random name that is unique to this attempt.
    fn draw_name(&self) -> String {
        let What { number, .. } = self.what;
        format!("{number:05}-{}-{:016x}", self.turn.attempt(), rand::random::<u64>())
    }

    fn memory(&self) -> usize {
        usize::try_from(self.record.job.memory_bytes).unwrap_or(usize::MAX)
    }
}

/// Cancels an attempt's threads and programs when dropped.
struct End(Stop);

impl Drop for End {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Removes a folder when dropped, unless it is kept.
struct Unless(Option<PathBuf>);

impl Unless {
    /// Disarms the guard.
    fn keep(&mut self) {
        self.0 = None;
    }
}

impl Drop for Unless {
    fn drop(&mut self) {
        if let Some(folder) = &self.0 {
            depot::remove(folder);
        }
    }
}
