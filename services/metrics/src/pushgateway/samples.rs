//! Stores the samples of a group that has changed, and the stale markers of the series that it has lost.
//!
//! Like the publisher, a change first takes a time and then reads the group, and stores what it finds at that time. So the newest
//! samples show the newest record, however long any writer stalls.

use super::group::MetricGroup;
use super::grouping_key::GroupingKey;
use super::publisher::sender_of_job;
use client::{Value, WritePrecondition};
use proto::{Code, Error, FailureOutcome, IntoError};
use service_host::{Host, Problem, Reservation};
use service_metrics_definitions::SPACE;
use service_recipes::{from_json, missing_space_as_empty};
use service_segments::run_blocking;
use service_series::intake::SampleQueue;
use service_series::{AppendReport, Labels, Sample, SampleBatch};
use std::collections::HashSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// A change holds the series of a group in a list, in a set and in a batch.
pub(super) const SERIES_COPIES: usize = 3;

/// How long a request waits for its samples.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the node keeps trying. By then PromQL no longer finds a series that lacks its marker.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The queue of all changes at one node. Weak, because the host owns this and the queue owns the host.
#[derive(Default)]
struct ChangeQueue(OnceLock<Weak<SampleQueue>>);

impl ChangeQueue {
    /// `None` once the service has stopped.
    fn get(&self, host: &Host) -> Option<Arc<SampleQueue>> {
        let create = || {
            let (queue, stopping) = (Arc::new(SampleQueue::new(host)), host.stopping());
            let weak = Arc::downgrade(&queue);
            common::task::spawn(async move {
                stopping.await;
                drop(queue);
            });
            weak
        };
        self.0.get_or_init(create).upgrade()
    }
}

/// A group as it was read.
pub(super) struct StoredGroup {
    pub(super) group: Option<MetricGroup>,
    pub(super) record_bytes: usize,
    pub(super) unchanged: WritePrecondition,
}

/// What is left to do after a write of a group's record.
pub(super) struct GroupChange {
    pub(super) host: Host,
    pub(super) key: GroupingKey,
    /// The series that the write removes. Nothing else remembers them, so a repeated request cannot end them.
    pub(super) ended: Vec<Labels>,
    pub(super) memory: Reservation,
}

impl GroupChange {
    /// Returns why the store refuses some samples. The error says that it has not reported; the node may still be trying.
    pub(super) async fn store_samples(self) -> Result<Option<String>, Error> {
        match timeout(REPLY_TIMEOUT, self.spawn(None)).await {
            Ok(Ok(Some(report))) => Ok(report.refusal),
            _ => Err(Error::unknown(
                Code::Unavailable,
                "the group has changed, but its samples are not stored yet",
            )),
        }
    }

    /// If a write on the condition `unchanged` may take effect in spite of `error`, ends its series once it has.
    pub(super) fn follow_failed_write(self, unchanged: WritePrecondition, error: client::Error) -> Problem {
        if error.outcome() == FailureOutcome::Unknown && !self.ended.is_empty() {
            self.spawn(Some(unchanged));
        }
        error.into()
    }

    fn spawn(mut self, unchanged: Option<WritePrecondition>) -> JoinHandle<Option<AppendReport>> {
        common::task::spawn(async move {
            let host = self.host.clone();
            tokio::select! {
                report = timeout(ATTEMPTS_TIMEOUT, self.append(unchanged)) => report.ok().flatten(),
                () = host.stopping() => None,
            }
        })
    }

    /// Waits while the record is `unchanged`.
    async fn append(&mut self, unchanged: Option<WritePrecondition>) -> Option<AppendReport> {
        let queue = self.host.shared::<ChangeQueue>().get(&self.host)?;
        let (time_ms, group) = loop {
            let time_ms = queue.wait_for_time().await;
            match self.read_within_budget().await {
                Ok(stored) if Some(stored.unchanged) != unchanged => break (time_ms, stored.group),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "the samples of a pushed group wait"),
            }
            sleep(RETRY_DELAY).await;
        };
        let ended = std::mem::take(&mut self.ended);
        let batch = run_blocking(move || batch_after_change(group.as_ref(), &ended, time_ms)).await.ok()?;
        queue.push(&sender_of_job(self.key.job()), time_ms, batch).await.await.ok()?
    }

    /// A later change may have made the group larger.
    async fn read_within_budget(&mut self) -> Result<StoredGroup, Error> {
        let [.., record_key] = self.key.record_keys();
        let stored = read_group(&self.host, &record_key).await?;
        let bytes = SERIES_COPIES * stored.group.as_ref().map_or(0, MetricGroup::series_bytes);
        if bytes > self.memory.units() {
            self.memory.grow(bytes - self.memory.units()).await?;
        }
        Ok(stored)
    }
}

pub(super) async fn read_group(host: &Host, record_key: &str) -> Result<StoredGroup, Error> {
    let found = missing_space_as_empty(host.client().space(SPACE).get(record_key).await)
        .map_err(IntoError::into_error)?;
    Ok(StoredGroup {
        group: found.as_ref().and_then(|found| from_json(&found.bytes)),
        record_bytes: found.as_ref().map_or(0, |found| found.bytes.len()),
        unchanged: Value::unchanged(found.as_ref()),
    })
}

/// The samples of the `current` group, and a marker for each series of `ended` that it lacks.
pub(super) fn batch_after_change(
    current: Option<&MetricGroup>,
    ended: &[Labels],
    time_ms: u64,
) -> SampleBatch {
    let (mut batch, time_ms) = (SampleBatch::new(), time_ms as i64);
    batch.set_add_only(current.is_some_and(MetricGroup::is_add_only));
    let mut absent: HashSet<&Labels> = ended.iter().collect();
    for (labels, value) in current.map(MetricGroup::series).unwrap_or_default() {
        absent.remove(&labels);
        batch.push(&labels, Sample { time_ms, value });
    }
    absent.into_iter().for_each(|labels| batch.push(labels, Sample::stale(time_ms)));
    batch
}
