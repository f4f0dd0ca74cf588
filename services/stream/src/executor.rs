//! The executor of stream jobs: reads a source from the job's checkpoint and commits the results.

use crate::description::StreamJobDescription;
use crate::idle::IdleTimer;
use crate::keys::{LayerKeyBuilder, SourcePassLayer};
use crate::map::{MapProgramContext, map_source_batch};
use crate::plan::{SinkPlan, SourcePlan, StreamJobPlan};
use crate::run::{StreamCheckpoint, StreamProcessor};
use crate::sink;
use crate::source::{SourceReadResult, SourceReader, initial_position, position_after_batch};
use crate::store::CheckpointStore;
use crate::view::read_checkpoint;
use client::Client;
use client::files::FileClient;
use common::backoff::Backoff;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service_work_engine::{AttemptContext, AttemptError, OutputStream, TaskExecutor, UndeliveredRevisions};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long a read waits for the source before the idle timer is checked.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The same for jobs that run at intervals; a timeout then means that the source is drained.
const INTERVAL_READ_TIMEOUT: Duration = Duration::from_millis(100);

/// A batch commits at least this often, which bounds the input read again after a crash.
const BATCH_COMMIT_INTERVAL: Duration = Duration::from_secs(10);

/// How often the source's lag is measured.
const LAG_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The backoff after a failure, which doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// A batch aborts its attempt after this many failures without a commit in between. A stream never does.
const FAILURES_MAX: u32 = 8;

/// A batch fails if its program fails after this many consecutive failures.
const PROGRAM_RETRIES_MAX: u32 = 3;

/// Executes the parts of stream jobs: tasks of the kind `stream`.
#[derive(Clone, Copy, Debug, Default)]
pub struct StreamExecutor;

/// Executes the parts of jobs that use the cluster's files or the partitioned log.
pub(crate) struct FileStreamExecutor;

/// The task payload for one part of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StreamTaskSpec {
    pub(crate) description: StreamJobDescription,
    pub(crate) part: u32,
    /// The batch's number; `None` for a stream.
    pub(crate) batch: Option<u64>,
    /// The interval at which a stream processes new input; continuously if absent.
    pub(crate) every_ms: Option<u64>,
}

impl TaskExecutor for StreamExecutor {
    fn kind(&self) -> &'static str {
        crate::plan::KIND
    }

    fn work(&self, turn: AttemptContext) -> BoxFuture<'static, Result<Value, AttemptError>> {
        Box::pin(async move {
            let what: StreamTaskSpec = serde_json::from_value(turn.order().what.clone())
                .map_err(|error| AttemptError::Never(format!("invalid stream task payload: {error}")))?;
            let plan = StreamJobPlan::compile(&what.description).map_err(AttemptError::Never)?;
            tokio::select! {
                // Cancelling is safe: uncommitted input is read again.
                () = turn.over() => Err(AttemptError::Again("the attempt was ended".to_owned())),
                result = run_with_retries(&turn, &what, &plan) => result,
            }
        })
    }
}

impl TaskExecutor for FileStreamExecutor {
    fn kind(&self) -> &'static str {
        crate::plan::FILES_KIND
    }

    fn work(&self, turn: AttemptContext) -> BoxFuture<'static, Result<Value, AttemptError>> {
        StreamExecutor.work(turn)
    }
}

/// Runs the part, resuming from the last commit after each failure.
async fn run_with_retries(
    turn: &AttemptContext,
    what: &StreamTaskSpec,
    plan: &StreamJobPlan,
) -> Result<Value, AttemptError> {
    let mut setbacks = 0;
    loop {
        let why = match process_from_checkpoint(turn, what, plan, &mut setbacks).await {
            Err(AttemptError::Again(why)) => why,
            ended => return ended,
        };
        turn.say(&format!("resuming from the last commit: {why}"));
        turn.progress(json!({ "retrying": why }));
        setbacks += 1;
        if what.batch.is_some() && setbacks >= FAILURES_MAX {
            return Err(AttemptError::Again(why));
        }
        sleep(Backoff::new(BACKOFF_MIN, BACKOFF_MAX).delay_after(setbacks)).await;
    }
}

/// The state of a running attempt.
struct StreamAttemptState<'r> {
    turn: &'r AttemptContext,
    plan: &'r StreamJobPlan,
    store: CheckpointStore<'r>,
    files: FileClient,
    run: StreamProcessor,
    committed: Instant,
    /// When the source was last checked for being drained.
    idle_checked: Option<Instant>,
    /// When it was last checked for a restore.
    restore_checked: Instant,
    failures: &'r mut u32,
}

async fn process_from_checkpoint(
    turn: &AttemptContext,
    what: &StreamTaskSpec,
    plan: &StreamJobPlan,
    setbacks: &mut u32,
) -> Result<Value, AttemptError> {
    let (client, is_batch) = (turn.client(), what.batch.is_some());
    let job = (&*what.description.name, what.part, what.batch);
    let (mut store, head) = CheckpointStore::open(turn, plan, job).await?;
    let head = match head {
        Some(head) => head,
        None => initial_checkpoint(client, plan, what, &store).await?,
    };
    let cells = store.fence_and_load(&head).await?;
    let mut source = SourceReader::open(client, &plan.source, &head.position, is_batch);
    let run = StreamProcessor::new(plan.windowing_rules(is_batch), plan.keeps_late, head, cells);
    let mut reading = StreamAttemptState {
        turn,
        plan,
        store,
        files: FileClient::new(client),
        run,
        committed: Instant::now(),
        idle_checked: None,
        restore_checked: Instant::now(),
        failures: setbacks,
    };
    reading.flush_to_sink().await?;
    if reading.run.checkpoint.has_ended {
        return reading.finish_batch().await;
    }
    let say = |bytes: &[u8]| turn.write_output(OutputStream::Stdout, bytes);
    let workshop =
        MapProgramContext { folder: turn.folder(), environment: turn.environment(), log_stderr: &say };
    let every = what.every_ms.map(Duration::from_millis);
    let read_timeout = if every.is_some() { INTERVAL_READ_TIMEOUT } else { READ_TIMEOUT };
    let (mut idle, mut looked, mut lag) = (IdleTimer::new(), None, None);
    let mut round = Instant::now();
    loop {
        let started = Instant::now();
        let portion = reading.read_source(&mut source, read_timeout).await?;
        let silence = idle.idle_duration(started, read_timeout);
        let (is_last, is_idle) = (portion.is_last, portion.is_idle());
        let mut entries = match map_source_batch(plan, what.part, portion, workshop).await {
            Err(AttemptError::Again(why)) if is_batch && *reading.failures >= PROGRAM_RETRIES_MAX => {
                return Err(AttemptError::Never(why));
            }
            entries => entries?,
        };
        reading.process_entries(&mut entries).await?;
        if is_last {
            // Every part reads the same files; one reports them.
            if what.part == 0 {
                reading.run.checkpoint.counts.file_notes = source.describe_skipped().await?;
            }
            return reading.finish_batch().await;
        }
        if !is_idle {
            idle.reset();
        } else if let Some(silence) = silence {
            reading.advance_while_idle(&mut source, silence).await?;
        }
        let is_due = match (is_batch, every) {
            (true, _) => reading.committed.elapsed() >= BATCH_COMMIT_INTERVAL,
            (false, None) => true,
            (false, Some(every)) => is_idle || round.elapsed() >= every,
        };
        if is_due && reading.run.has_changes() {
            reading.commit_checkpoint().await?;
        }
        if is_idle {
            lag = Some(0);
        } else if looked.is_none_or(|looked: Instant| looked.elapsed() >= LAG_CHECK_INTERVAL) {
            (lag, looked) = (source.lag(client).await, Some(Instant::now()));
        }
        reading.report_progress(lag);
        if let Some(every) = every.filter(|_| is_due) {
            // If a round took longer than the interval, the next starts at once.
            sleep_until(round + every).await;
            round = Instant::now();
        }
    }
}

/// A layer's initial checkpoint: a batch covers all existing input, and a stream starts after its base batch.
async fn initial_checkpoint(
    client: &Client,
    plan: &StreamJobPlan,
    what: &StreamTaskSpec,
    store: &CheckpointStore<'_>,
) -> Result<StreamCheckpoint, AttemptError> {
    let (is_batch, base) = (what.batch.is_some(), store.base_batch_number());
    let (position, restored_source) = if is_batch || base == 0 {
        (initial_position(client, &plan.source, is_batch).await?, store.restored_source)
    } else {
        let place = LayerKeyBuilder {
            job: what.description.name.clone(),
            part: what.part,
            layer: SourcePassLayer::Batch(base),
        };
        let head = read_checkpoint(&client.space(crate::keys::SPACE), &place).await?;
        let head =
            head.ok_or_else(|| AttemptError::Again("the previous batch no longer exists".to_owned()))?;
        (position_after_batch(&head.position), head.restored_source)
    };
    let file_bytes = sink::sink_file_length(plan, what.part).await?;
    let undelivered_before = match &plan.sink {
        SinkPlan::Log(url) if is_batch => url.read_undelivered(client).await?,
        _ => UndeliveredRevisions::default(),
    };
    Ok(StreamCheckpoint {
        file_bytes,
        undelivered_before,
        restored_source,
        life: sink::new_life(client, plan).await?,
        ..StreamCheckpoint::new(position)
    })
}

impl StreamAttemptState<'_> {
    /// After a restore of its topic, a read of the log fails, and a subscription may wait beyond the new end.
    async fn read_source(
        &mut self,
        source: &mut SourceReader,
        timeout: Duration,
    ) -> Result<SourceReadResult, AttemptError> {
        let read = source.next(timeout).await;
        let is_subscription = matches!(self.plan.source, SourcePlan::Topic(_));
        if matches!(read, Err(AttemptError::Never(_)))
            || (is_subscription && self.restore_checked.elapsed() >= LAG_CHECK_INTERVAL)
        {
            self.store.check_source().await?;
            self.restore_checked = Instant::now();
        }
        read
    }

    /// Processes entries, with as many commits as they need.
    async fn process_entries(
        &mut self,
        entries: &mut VecDeque<crate::run::MapStageOutput>,
    ) -> Result<(), AttemptError> {
        let too_many = |_| {
            let most = crate::machine::CELLS_MAX;
            AttemptError::Never(format!(
                "more than {most} groups are open: use a coarser key or shorter windows"
            ))
        };
        while self.run.apply_entries(entries).map_err(too_many)? {
            self.commit_checkpoint().await?;
        }
        Ok(())
    }

    /// Advances the watermark by `silence`, once the source has been silent for the job's idle time.
    async fn advance_while_idle(
        &mut self,
        source: &mut SourceReader,
        silence: Duration,
    ) -> Result<(), AttemptError> {
        let silence_ms = i64::try_from(silence.as_millis()).unwrap_or(i64::MAX);
        // The check costs requests, and without an open window no result waits for it.
        let is_due = self.run.open_cell_count() > 0
            || self.idle_checked.is_none_or(|at| at.elapsed() >= LAG_CHECK_INTERVAL);
        if !is_due || self.plan.idle_ms.is_none_or(|idle_ms| silence_ms < idle_ms) {
            return Ok(());
        }
        self.idle_checked = Some(Instant::now());
        if source.is_drained(self.turn.client()).await {
            self.run.advance_idle_time(silence_ms);
            self.process_entries(&mut VecDeque::new()).await?;
        }
        Ok(())
    }

    async fn commit_checkpoint(&mut self) -> Result<(), AttemptError> {
        let commit = self.run.take_commit();
        self.store.write_commit(commit, &mut self.run.checkpoint).await?;
        self.flush_to_sink().await?;
        (self.committed, *self.failures) = (Instant::now(), 0);
        Ok(())
    }

    async fn flush_to_sink(&mut self) -> Result<(), AttemptError> {
        sink::flush_outbox(self.turn, &self.files, self.plan, &mut self.store, &mut self.run.checkpoint).await
    }

    /// Finishes a batch: emits all results and makes them replace those of the previous batch.
    async fn finish_batch(mut self) -> Result<Value, AttemptError> {
        self.run.end_input();
        self.process_entries(&mut VecDeque::new()).await?;
        self.commit_checkpoint().await?;
        sink::await_delivery(self.turn.client(), self.plan, &self.run.checkpoint).await?;
        self.store.promote_to_base().await?;
        self.report_progress(Some(0));
        let counts = &self.run.checkpoint.counts;
        Ok(json!({ "records": counts.records, "late": counts.late, "unread": counts.unread }))
    }

    fn report_progress(&self, lag: Option<u64>) {
        let StreamCheckpoint { counts, clock, .. } = &self.run.checkpoint;
        self.turn.progress(json!({
            "records": counts.records,
            "late": counts.late,
            "unread": counts.unread,
            "groups": self.run.open_cell_count(),
            "watermark": clock.watermark(),
            "lag": lag,
        }));
    }
}
