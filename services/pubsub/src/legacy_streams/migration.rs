//! Moves a topic from its stream to the log, while it is in use.
//!
//! 1. Reserve the topic in the log, where nobody else finds it yet, and copy the messages with their numbers.
//! 2. [Freeze](super::fence) the stream. The topic's requests now wait, and help with the next steps.
//! 3. Copy the last messages, the named subscribers' positions, and the groups' cursors and pending messages.
//! 4. Record that the topic has moved, reveal it in the log, and delete the stream.
//!
//! Every write of the copy is conditional on the topic's [progress](super::progress). So any node can continue after a crash, and a node
//! that resumes from a pause overwrites nothing. Nothing moves during a restore, because a half restored stream looks like a trimmed one.

use super::LegacyStreams;
use super::fence::frozen_key;
use super::layout::{
    byte_count_key, checkpoint_key, execute_array, find_info_field, log_key, parse_count, parse_entries,
    parse_pending, positions_key, read_extent, stream_exists, xpending_command, xrange_after_command,
};
use super::progress::{MigrationProgress, MigrationStage, progress_key};
use super::restored::restored_key;
use crate::log_store::{GroupKeys, encode_batch, encode_pending, log_problem, position_key};
use crate::message::{STAMP_WINDOW, TopicLogEntry};
use axum::http::StatusCode;
use client::{Transaction, Value};
use futures_util::{StreamExt, stream};
use service_host::Problem;
use service_keyspace::{Reply, build_command, reply_to_problem};
use service_partitions::{Error, Partition};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// How often the streams are listed. A restore may bring some at any time.
const LIST_INTERVAL: Duration = Duration::from_secs(5);

/// How many streams move at once.
const CONCURRENCY: usize = 4;

/// How often a stream is copied up to its end, at most, before it is frozen. Each round leaves less for the time that its users wait.
const ROUNDS_BEFORE_FREEZE: usize = 3;

/// The most messages in one read, and the most keys in one write.
const COPY_COUNT_MAX: usize = 256;

/// The size at which a record batch ends.
const BATCH_BYTES: u64 = 256 << 10;

/// A reserved topic that holds a stream's messages up to the number `copied`.
struct MigrationTarget {
    partition: Partition,
    copied: u64,
}

/// What is left of a topic's migration.
enum MigrationState {
    Copying(MigrationTarget),
    /// The log has all that the stream has.
    Moved,
    /// A restore has brought the stream back, while the topic that it moved to still exists. That topic goes on, and the stream waits.
    Shadowed,
    NoStream,
}

impl LegacyStreams {
    /// Migrates all streams once the cluster can hold logs.
    pub(crate) async fn run_migrations(&self) -> Infallible {
        self.logs.wait_until_supported().await;
        let mut reported = BTreeSet::new();
        loop {
            if let Err(problem) = self.migrate_all(&mut reported).await {
                tracing::debug!(%problem, "cannot list the topics to migrate; retrying");
            }
            sleep(LIST_INTERVAL).await;
        }
    }

    async fn migrate_all(&self, reported: &mut BTreeSet<String>) -> Result<(), Problem> {
        let topics = self.list_streams().await?;
        if topics.is_empty() || self.logs.is_restoring().await? || !self.close_if_supported().await? {
            return Ok(());
        }
        // Take all names first: Kafka's clients may create a topic that they do not find.
        for topic in &topics {
            if let Err(error) = self.logs.reserve(topic).await {
                tracing::debug!(topic, %error, "cannot reserve a topic; its migration tries again");
            }
        }
        let migrate = |topic: String| async move { (self.migrate(&topic).await, topic) };
        let mut results = stream::iter(topics).map(migrate).buffer_unordered(CONCURRENCY);
        while let Some((result, topic)) = results.next().await {
            match result {
                Ok(()) => {}
                Err(problem) if reported.insert(format!("{topic} {}", problem.status)) => {
                    tracing::warn!(topic, %problem, "a topic has not moved to the log yet; retrying");
                }
                Err(problem) => {
                    tracing::debug!(topic, %problem, "a topic has not moved to the log yet; retrying")
                }
            }
        }
        Ok(())
    }

    async fn migrate(&self, topic: &str) -> Result<(), Problem> {
        for _ in 0..ROUNDS_BEFORE_FREEZE {
            let mut copy = match self.start_or_resume(topic).await? {
                MigrationState::Copying(copy) => copy,
                MigrationState::Shadowed => return Err(name_conflict()),
                MigrationState::Moved | MigrationState::NoStream => break,
            };
            let before = copy.copied;
            if !self.copy_messages(&mut copy).await? {
                return Ok(());
            }
            if copy.copied - before <= COPY_COUNT_MAX as u64 {
                break;
            }
        }
        self.client.put(frozen_key(topic), "").await?;
        self.complete_migration(topic).await
    }

    /// Does what is left for a frozen stream.
    pub(super) async fn complete_migration(&self, topic: &str) -> Result<(), Problem> {
        let mut failure: Option<Problem> = None;
        loop {
            match self.start_or_resume(topic).await? {
                MigrationState::Copying(copy) => {
                    // Reading the stream fails if another node has been faster, so a failure counts only if work is left.
                    failure.map_or(Ok(()), Err)?;
                    failure = self.copy_frozen_stream(copy).await.err();
                }
                MigrationState::Moved => break,
                MigrationState::Shadowed => {
                    return self.logs.log.reveal_topic(topic).await.map_err(log_problem);
                }
                MigrationState::NoStream if self.logs.is_restoring().await? => return Ok(()),
                // A slow node may have reserved the name again after the migrated topic was deleted.
                MigrationState::NoStream => {
                    return self.logs.log.reveal_topic(topic).await.map_err(log_problem);
                }
            }
        }
        self.logs.log.reveal_topic(topic).await.map_err(log_problem)?;
        let keys = [log_key, byte_count_key, positions_key, checkpoint_key].map(|key| key(topic));
        let delete = keys.map(|key| build_command(&[b"del", key.as_bytes()]));
        execute_array(&self.data, delete).await.map(drop)
    }

    /// The cluster time until which stamps of the topic's former stream may exist.
    pub(super) async fn stamps_until_ms(&self, topic: &str) -> Result<u64, Problem> {
        let progress = self.client.get(progress_key(topic)).await?;
        Ok(match progress.and_then(|value| MigrationProgress::decode(&value.bytes)) {
            Some(MigrationProgress { stage: MigrationStage::Moved { stamps_until_ms }, .. }) => {
                stamps_until_ms
            }
            _ => 0,
        })
    }

    /// Reserves the topic and reads its progress. The copy starts again if that is about another topic of the name: a restore may bring
    /// a stream back after its topic was deleted.
    async fn start_or_resume(&self, topic: &str) -> Result<MigrationState, Problem> {
        let key = progress_key(topic);
        let mut retries = self.client.conflict_retries("start a topic's migration");
        loop {
            retries.begin_attempt().await?;
            let stored = self.client.get(&key).await?;
            if !stream_exists(&self.data, topic).await? {
                return Ok(MigrationState::NoStream);
            }
            self.logs.check_not_restoring(topic).await?;
            let own = match self.logs.reserve(topic).await {
                Err(Error::TopicExists(_)) => None,
                own => Some(own.map_err(log_problem)?),
            };
            let progress = stored.as_ref().and_then(|stored| MigrationProgress::decode(&stored.bytes));
            let own_id = own.as_ref().map(|own| own.topic.id);
            let stage =
                progress.filter(|progress| Some(progress.topic_id) == own_id).map(|found| found.stage);
            let is_restored = self.client.get(restored_key(topic)).await?.is_some();
            match (own.filter(|own| own.topic.is_reserved), stage) {
                (_, Some(MigrationStage::Moved { .. })) | (None, Some(_)) if is_restored => {
                    return Ok(MigrationState::Shadowed);
                }
                (_, Some(MigrationStage::Moved { .. })) => return Ok(MigrationState::Moved),
                (Some(partition), Some(MigrationStage::Copied(copied))) => {
                    return Ok(MigrationState::Copying(MigrationTarget { partition, copied }));
                }
                (Some(partition), None) => {
                    let start =
                        MigrationProgress { topic_id: partition.topic.id, stage: MigrationStage::Copied(0) };
                    let unchanged = self.client.transaction().when(&key, Value::unchanged(stored.as_ref()));
                    unchanged.put(&key, start.encode()).commit().await?;
                }
                // Another node may have finished since the progress was read.
                (None, _) => {
                    if self.client.get(&key).await?.map(|now| now.bytes) == stored.map(|stored| stored.bytes)
                    {
                        return Err(name_conflict());
                    }
                }
            }
        }
    }

    /// Copies the messages that the stream has now; returns false if another node interferes.
    async fn copy_messages(&self, copy: &mut MigrationTarget) -> Result<bool, Problem> {
        let topic = &copy.partition.topic.name.clone();
        let end_offset = self.logs.log.bounds(&copy.partition).await.map_err(log_problem)?.end_offset;
        if end_offset != copy.copied {
            // Usually another node is at work, and this has no effect. But a restore may bring only one of the two spaces.
            self.progress_change(copy, MigrationStage::Copied(end_offset))(self.client.transaction())
                .commit()
                .await?;
            return Ok(false);
        }
        let bounds = read_extent(&self.data, topic).await?;
        while copy.copied < bounds.last {
            let read = xrange_after_command(topic, copy.copied, COPY_COUNT_MAX);
            let entries = parse_entries(self.data.ask(read).await)?;
            let removed = entries.first().map_or(bounds.last, |first| first.number - 1);
            // Retention removes only the oldest messages. After any other gap, the messages would get wrong numbers.
            if !entries.is_sorted_by(|a, b| a.number + 1 == b.number)
                || (removed > copy.copied && read_extent(&self.data, topic).await?.removed < removed)
            {
                let why = format!("the stream lacks some of its messages after number {}", copy.copied);
                return Err(Problem::new(StatusCode::CONFLICT, why));
            }
            match self.copy_entries(copy, removed, &entries).await {
                Err(Error::ConditionFailed) => return Ok(false),
                copied => copied.map_err(log_problem)?,
            }
        }
        // Retention may have removed messages since they were copied.
        self.logs.log.delete_records(&copy.partition, bounds.removed).await.map_err(log_problem)?;
        Ok(true)
    }

    /// Appends consecutive entries that follow the number `removed`.
    async fn copy_entries(
        &self,
        copy: &mut MigrationTarget,
        removed: u64,
        mut entries: &[TopicLogEntry],
    ) -> Result<(), Error> {
        let log = &self.logs.log;
        if removed > copy.copied {
            log.skip_to_offset(
                &copy.partition,
                removed,
                self.progress_change(copy, MigrationStage::Copied(removed)),
            )
            .await?;
            copy.copied = removed;
        }
        while !entries.is_empty() {
            let mut bytes = 0;
            let is_full = |entry: &TopicLogEntry| {
                bytes += entry.size() + entry.reply.len() as u64;
                bytes >= BATCH_BYTES
            };
            let count = entries.iter().position(is_full).map_or(entries.len(), |last| last + 1);
            let (copied, batch) = (copy.copied + count as u64, encode_batch(&entries[..count]));
            log.append_with(
                &copy.partition,
                batch,
                self.progress_change(copy, MigrationStage::Copied(copied)),
            )
            .await?;
            (copy.copied, entries) = (copied, &entries[count..]);
        }
        Ok(())
    }

    /// Makes a transaction conditional on the progress of `copy`, and lets it replace that by `next`.
    fn progress_change(
        &self,
        copy: &MigrationTarget,
        next: MigrationStage,
    ) -> impl Fn(Transaction) -> Transaction + use<> {
        let (space, key) = (self.host.name(), progress_key(&copy.partition.topic.name));
        let topic_id = copy.partition.topic.id;
        let [copied, next] = [MigrationStage::Copied(copy.copied), next]
            .map(|stage| MigrationProgress { topic_id, stage }.encode());
        move |transaction| transaction.space(space).when_value(&key, &copied).put(&key, &next)
    }

    /// Copies the rest, and records that the topic has moved, unless another node interferes.
    async fn copy_frozen_stream(&self, mut copy: MigrationTarget) -> Result<(), Problem> {
        if !self.copy_messages(&mut copy).await? {
            return Ok(());
        }
        let unchanged = self.progress_change(&copy, MigrationStage::Copied(copy.copied));
        for keys in self.read_subscribers(&copy.partition).await?.chunks(COPY_COUNT_MAX) {
            let transaction = unchanged(self.client.transaction());
            let transaction = keys.iter().fold(transaction, |all, (key, value)| all.put(key, value));
            if !transaction.commit().await?.held {
                return Ok(());
            }
        }
        let stamps_until_ms = self.host.fresh_time().await?.advanced_by(STAMP_WINDOW).latest_ms();
        let moved = self.progress_change(&copy, MigrationStage::Moved { stamps_until_ms });
        let unmarked = self.client.transaction().delete(restored_key(&copy.partition.topic.name));
        if moved(unmarked).commit().await?.held {
            tracing::info!(
                topic = copy.partition.topic.name,
                last_number = copy.copied,
                "a topic has moved to the log"
            );
        }
        Ok(())
    }

    /// The state of a stream's named subscribers and groups, as the keys and values that they have on `partition`.
    async fn read_subscribers(&self, partition: &Partition) -> Result<Vec<(String, String)>, Problem> {
        let topic = &partition.topic.name;
        let (positions, log) = (positions_key(topic), log_key(topic));
        let positions = self.data.call([b"hgetall", positions.as_bytes()]).await;
        let (positions, groups) =
            match [positions, self.data.call([b"xinfo", b"GROUPS", log.as_bytes()]).await] {
                [Reply::Map(positions), Reply::Array(groups)] => (positions, groups),
                [Reply::Map(_), other] | [other, _] => return Err(reply_to_problem(&other)),
            };
        let mut keys = Vec::new();
        for (name, position) in &positions {
            let (name, position) = parse_named_number(Some(name), Some(position))?;
            keys.push((position_key(partition, &name), position.to_string()));
        }
        for group in &groups {
            let field = |name| find_info_field(group, name);
            let (name, cursor) = parse_named_number(field("name"), field("last-delivered-id"))?;
            let group = GroupKeys::new(partition, &name);
            keys.push((group.cursor(), cursor.to_string()));
            let pending = self.data.ask(xpending_command(topic, &name)).await;
            // The time is taken after the idle times, so no message times out early.
            let now_ms = self.host.fresh_time().await?.latest_ms();
            keys.extend(parse_pending(&pending)?.into_iter().map(|(number, member, idle_ms)| {
                let member = String::from_utf8_lossy(member);
                (group.pending(number), encode_pending(&member, now_ms.saturating_sub(idle_ms)))
            }));
        }
        Ok(keys)
    }
}

fn name_conflict() -> Problem {
    Problem::new(StatusCode::CONFLICT, "the log has another topic of this name, which must be deleted first")
}

fn parse_named_number(name: Option<&Reply>, number: Option<&Reply>) -> Result<(String, u64), Problem> {
    match (name, number.and_then(parse_count)) {
        (Some(Reply::Bulk(name)), Some(number)) => Ok((String::from_utf8_lossy(name).into_owned(), number)),
        _ => Err(reply_to_problem(number.unwrap_or(&Reply::Nothing))),
    }
}
