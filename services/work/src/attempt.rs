//! Runs one attempt at a task on a worker, from its claim to its end.

use crate::claim::{self, Claim, Ending};
use crate::clock::WorkerClock;
use crate::environment::Environment;
use crate::full_disk::name_full_directory;
use crate::hand::{Hand, Trouble};
use crate::journal::{Journal, LogWrite};
use crate::laying::Workshop;
use crate::order::{State, TIMED_OUT};
use crate::queue::{Free, Queue};
use crate::tenure::{Tenure, Tenures};
use crate::time_limit::time_limit;
use crate::turn::{Cause, Turn};
use client::{Client, Error};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;
use tokio::sync::{OnceCell, watch};
use tokio::task::{AbortHandle, JoinError, JoinHandle};
use tokio::time::{sleep, timeout};

/// The grace period for an executor to stop its work after cancellation: less than the lease has left by then.
const ENDING_TIME: Duration = Duration::from_millis(1_200);

/// The delay before checking again whether a claim is lost.
const LOOK_PAUSE: Duration = Duration::from_millis(300);

/// How often an attempt publishes its progress.
const TELLING_PACE: Duration = Duration::from_secs(1);

/// The backoff before a task is retried; it doubles with each attempt.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The state that a worker's attempts share.
pub(crate) struct Bench {
    /// The client that executors get.
    pub(crate) client: Client,
    /// A client for the space of tasks.
    pub(crate) space: Client,
    pub(crate) name: String,
    pub(crate) hands: BTreeMap<&'static str, Arc<dyn Hand>>,
    pub(crate) queue: Queue,
    pub(crate) tenures: Tenures,
    /// How many slots are in use.
    pub(crate) running: AtomicUsize,
    /// The cluster's maximum value size, once known.
    pub(crate) value_bytes_max: OnceCell<usize>,
    /// Cluster time, from the first attempt on.
    pub(crate) clock: OnceCell<Arc<WorkerClock>>,
    /// `None` if no executor needs a folder.
    pub(crate) workshop: Option<Workshop>,
    /// The environment of users' programs.
    pub(crate) environment: Arc<Environment>,
    /// Whether the worker is shutting down, which stops its attempts.
    pub(crate) stop: watch::Sender<bool>,
}

impl Bench {
    /// An empty log whose chunks fit the cluster's value size limit.
    async fn journal(&self) -> Result<Journal, Error> {
        let ask = || async { Ok(self.client.cluster().await?.limits.value_bytes_max) };
        Ok(Journal::new(*self.value_bytes_max.get_or_try_init(ask).await?))
    }

    /// The worker's clock, with a recent reading.
    async fn clock(&self) -> Result<Arc<WorkerClock>, Error> {
        let start = || async { Ok::<_, Error>(Arc::new(WorkerClock::new(self.client.time().await?))) };
        let clock = self.clock.get_or_try_init(start).await?;
        clock.refresh(&self.client).await?;
        Ok(clock.clone())
    }
}

/// Aborts a tokio task when dropped.
struct Wanted(AbortHandle);

impl Drop for Wanted {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Tries to claim a task, and runs it.
///
/// # Errors
/// If the outcome could not be stored; another worker will then get the task.
pub(crate) async fn attempt(bench: &Bench, free: &Free) -> Result<(), Error> {
    let (journal, clock) = (bench.journal().await?, bench.clock().await?);
    let near = free.place.open();
    let tenure = bench.tenures.of(&bench.space, &free.place.job, &near).await?;
    let Some(claim) = claim::take(&bench.space, free, &bench.name, tenure.lease(), clock).await? else {
        return Ok(());
    };
    let (tell, over) = watch::channel(None);
    let room = match bench.workshop.as_ref().map(Workshop::room).transpose() {
        Ok(room) => room,
        Err(error) => {
            let ending =
                Ending::Again(format!("the worker cannot create the attempt's folder: {error}"), PAUSE_MAX);
            return claim.end(&bench.space, &ending, &Value::Null, None).await;
        }
    };
    let folder = room.as_ref().map(|room| room.path().to_owned()).unwrap_or_default();
    let (worker, client) = ((bench.name.clone(), bench.environment.clone()), bench.client.clone());
    let turn = Turn::new(claim, worker, client, folder, over, journal);
    let time_max = turn.order().time_max_ms.map_or(Duration::MAX, Duration::from_millis);
    let mut work = begin(bench, &turn, tenure.clone());
    let wanted = Wanted(work.abort_handle());
    let cause = async {
        tokio::select! {
            () = tenure.lost() => Cause::Lost,
            () = taken_away(bench, turn.claim()) => Cause::Lost,
            () = time_limit(time_max), if turn.order().time_max_ms.is_some() => Cause::Late,
            () = stopped(bench) => Cause::Stopped,
        }
    };
    let ended = tokio::select! {
        // After a pause several branches are ready, and finished work must not be repeated.
        biased;
        ended = &mut work => Ok(ended),
        cause = cause => Err(cause),
        never = tell_on(bench, &turn) => match never {},
    };
    let ending = match ended {
        Ok(ended) => Some(ending(ended, turn.attempt())),
        Err(cause) => {
            tell.send_replace(Some(cause));
            // The result is now that of a cancelled attempt.
            let ended = timeout(ENDING_TIME, &mut work).await;
            let has_ended = ended.is_ok();
            if !has_ended {
                // Dropping the future kills its work at once.
                work.abort();
                drop(timeout(LOOK_PAUSE, &mut work).await);
            }
            tracing::debug!(task = turn.order().name, ?cause, has_ended, "an attempt was stopped");
            match cause {
                Cause::Lost => None,
                Cause::Late if let Ok(Ok(Err(Trouble::Never(why)))) = ended => {
                    Some(Ending::Over(State::Failed {
                        why: format!("{TIMED_OUT}{}", why.replacen(TIMED_OUT, "", 1)),
                    }))
                }
                Cause::Late => {
                    let why = format!("{TIMED_OUT}took longer than {} ms", time_max.as_millis());
                    Some(Ending::Again(why, pause(turn.attempt())))
                }
                Cause::Stopped => Some(Ending::Again("the worker was stopped".to_owned(), Duration::ZERO)),
            }
        }
    };
    drop(wanted);
    let told = finish(bench, &turn, &tenure, ending).await;
    if let Some(room) = room {
        room.clear().await;
    }
    told
}

/// Stores the rest of the output, then the attempt's end: a reader that sees the end finds all output. Without an `ending` the task is
/// no longer this worker's.
async fn finish(bench: &Bench, turn: &Turn, tenure: &Tenure, ending: Option<Ending>) -> Result<(), Error> {
    let (claim, space) = (turn.claim(), &bench.space);
    turn.close_output();
    let stored = surely(tenure, || store_backlog(bench, turn)).await;
    let Some(ending) = ending else {
        let stored = async {
            let last = stored?;
            surely(tenure, || claim.tell(space, None, last.as_ref())).await
        };
        let stored = stored.await;
        return surely(tenure, || claim.leave(space)).await.and(stored);
    };
    let (ending, last) = match stored {
        Ok(last) => (ending, last),
        Err(Error::Rejected { message, .. }) => {
            (Ending::Over(State::Failed { why: format!("the cluster rejected the output: {message}") }), None)
        }
        Err(error) => return Err(error),
    };
    let progress = turn.last_progress();
    surely(tenure, || claim.end(space, &ending, &progress, last.as_ref())).await
}

/// Sends all prepared writes of output but the last, which it returns for the caller's own transaction.
async fn store_backlog(bench: &Bench, turn: &Turn) -> Result<Option<LogWrite>, Error> {
    loop {
        let (write, has_successor) = turn.next_write();
        if !has_successor {
            return Ok(write);
        }
        turn.claim().tell(&bench.space, None, write.as_ref()).await?;
        turn.confirm_write();
    }
}

/// Retries a request until it succeeds, fails permanently, or the lease is lost, which itself releases the task.
async fn surely<T, F: Future<Output = Result<T, Error>>>(
    tenure: &Tenure,
    tell: impl Fn() -> F,
) -> Result<T, Error> {
    loop {
        let error = match tell().await {
            Err(error) if error.retryable() => error,
            told => return told,
        };
        tokio::select! {
            () = tenure.lost() => return Err(error),
            () = sleep(LOOK_PAUSE) => {}
        }
    }
}

/// Spawns the executor as a separate task, so that one that blocks its thread does not delay progress reports.
fn begin(bench: &Bench, turn: &Turn, tenure: Arc<Tenure>) -> JoinHandle<Result<Value, Trouble>> {
    let hand = bench.hands.get(&*turn.order().kind).cloned();
    let (turn, space) = (turn.clone(), bench.space.clone());
    let shelf = bench.workshop.as_ref().map(Workshop::shelf);
    let folder = turn.folder().to_owned();
    let work = async move {
        let Some(hand) = hand else {
            return Err(Trouble::Again("the worker has no executor for this kind of task".to_owned()));
        };
        if let Some(shelf) = shelf {
            for file in &turn.order().files {
                shelf.lay(&space, file, turn.folder()).await?;
            }
        }
        // The worker may have been paused since it claimed the task, and another worker may have run it.
        if tenure.is_lost() {
            return Err(Trouble::Again("the worker's lease ended before the attempt started".to_owned()));
        }
        hand.work(turn).await
    };
    tokio::spawn(async move {
        work.await.map_err(|trouble| match trouble {
            Trouble::Again(why) => Trouble::Again(name_full_directory(why, &folder)),
            never => never,
        })
    })
}

fn ending(ended: Result<Result<Value, Trouble>, JoinError>, attempt: u32) -> Ending {
    match ended {
        Ok(Ok(result)) => Ending::Over(State::Done { result }),
        Ok(Err(Trouble::Never(why))) => Ending::Over(State::Failed { why }),
        Ok(Err(Trouble::Again(why))) => Ending::Again(why, pause(attempt)),
        Err(error) => Ending::Again(format!("the worker's executor panicked: {error}"), pause(attempt)),
    }
}

fn pause(attempt: u32) -> Duration {
    PAUSE_MIN.saturating_mul(1 << attempt.saturating_sub(1).min(16)).min(PAUSE_MAX)
}

async fn stopped(bench: &Bench) {
    // An error means that the worker is gone, which also stops the attempt.
    drop(bench.stop.subscribe().wait_for(|stop| *stop).await);
}

/// Resolves when the task has been cancelled or another worker has claimed it.
async fn taken_away(bench: &Bench, claim: &Claim) {
    let mut changes = bench.queue.changes();
    loop {
        if bench.queue.seems_lost(&claim.place, claim.attempt, claim.left) {
            match claim.holds(&bench.space).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => tracing::debug!(%error, "cannot check the claim on a task"),
            }
            sleep(LOOK_PAUSE).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Periodically publishes the attempt's progress and output.
async fn tell_on(bench: &Bench, turn: &Turn) -> std::convert::Infallible {
    loop {
        sleep(TELLING_PACE).await;
        if let Err(error) = publish(bench, turn).await {
            tracing::debug!(task = turn.order().name, %error, "cannot store an attempt's progress and output yet");
        }
    }
}

/// Stores new output and progress, if there is any.
async fn publish(bench: &Bench, turn: &Turn) -> Result<(), Error> {
    let progress = turn.checkpoint();
    let last = store_backlog(bench, turn).await?;
    if progress.is_none() && last.is_none() {
        return Ok(());
    }
    if let Err(error) = turn.claim().clock.refresh(&bench.client).await {
        tracing::debug!(%error, "cannot read cluster time; log lines use the last reading");
    }
    match turn.claim().tell(&bench.space, progress.as_ref(), last.as_ref()).await {
        Ok(()) => turn.confirm_write(),
        // A retry would be rejected too, and the log must continue.
        Err(Error::Rejected { message, .. }) if progress.is_some() => {
            turn.say(&format!("the cluster rejected the attempt's progress: {message}"));
        }
        Err(error) => return Err(error),
    }
    if let Some(progress) = progress {
        turn.confirm_progress(progress);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An executor's result decides whether its task is retried, and the backoff grows within its bounds.
    #[test]
    fn endings() {
        let over = ending(Ok(Err(Trouble::Never("no".into()))), 1);
        assert_eq!(over, Ending::Over(State::Failed { why: "no".into() }));
        let again = |attempt| ending(Ok(Err(Trouble::Again("no".into()))), attempt);
        assert_eq!(again(2), Ending::Again("no".into(), PAUSE_MIN * 2));
        assert_eq!(again(1_000), Ending::Again("no".into(), PAUSE_MAX));
    }
}
