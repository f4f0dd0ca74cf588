//! Decides whether a topic is in a stream or in the log, and keeps a node with an old answer from acting on it.
//!
//! Nodes learn of format level 3 at different times, so the level does not decide. Two kinds of keys do, and neither is ever deleted:
//! - After [`CLOSED_KEY`] is written, no stream is created. A topic that has none then belongs in the log, unless a restore brings one.
//! - After a topic's [`frozen_key`] is written, its stream takes no write but retention's, and no read of it counts.

use super::layout::{reject_errors, stream_exists};
use super::location::TopicLocation;
use super::{LegacyStreamResult, LegacyStreams};
use bytes::Bytes;
use client::WritePrecondition;
use service_host::Problem;
use service_keyspace::Reply;
use std::sync::atomic::Ordering;

const CLOSED_KEY: &str = "streams/closed";

/// It shares the stream's shard, so a write that is conditional on it needs no second one.
pub(super) fn frozen_key(topic: &str) -> String {
    format!("streams/{{{topic}}}/frozen")
}

impl LegacyStreams {
    /// What the node has learned, if it still holds: a restore may bring a stream for a topic that the log does not have.
    pub(super) fn known_location(&self, topic: &str) -> Option<TopicLocation> {
        self.known.get(topic).filter(|known| {
            *known == TopicLocation::Stream || self.logs.catalog.get_possibly_stale(topic).is_some()
        })
    }

    pub(super) async fn locate(&self, topic: &str) -> Result<TopicLocation, Problem> {
        if let Some(known) = self.known_location(topic) {
            return Ok(known);
        }
        // In this order, a stream that is absent stays so.
        let is_closed = self.close_if_supported().await?;
        match (stream_exists(&self.data, topic).await?, is_closed) {
            (true, _) => Ok(self.known.remember(topic, TopicLocation::Stream)),
            (false, true) => self.remember_log(topic).await,
            (false, false) => Ok(TopicLocation::Undecided),
        }
    }

    /// Whether the topic has a stream, which may be frozen. It writes nothing.
    pub(super) async fn has_stream(&self, topic: &str) -> Result<bool, Problem> {
        match self.known_location(topic) {
            Some(known) => Ok(known == TopicLocation::Stream),
            None => stream_exists(&self.data, topic).await,
        }
    }

    /// Ends the creation of streams if the cluster can hold logs; returns whether it is known to have ended.
    pub(super) async fn close_if_supported(&self) -> Result<bool, Problem> {
        if !self.known.is_closed.load(Ordering::Relaxed) && self.logs.is_supported() {
            // A node that restarts while it refuses new data must still serve readers.
            if self.client.get(CLOSED_KEY).await?.is_none() {
                self.client.put(CLOSED_KEY, "").await?;
            }
            self.known.is_closed.store(true, Ordering::Relaxed);
        }
        Ok(self.known.is_closed.load(Ordering::Relaxed))
    }

    /// Runs `read` if the topic has a stream, and discards its result if the stream was frozen by its end.
    pub(super) async fn read_stream<T>(
        &self,
        topic: &str,
        read: impl Future<Output = Result<T, Problem>>,
    ) -> LegacyStreamResult<T> {
        if self.locate(topic).await? != TopicLocation::Stream {
            return Ok(None);
        }
        let result = read.await;
        if self.leave_if_frozen(topic).await? { Ok(None) } else { result.map(Some) }
    }

    /// Executes commands atomically if the topic has a stream, and fails if one of them does.
    pub(super) async fn write(
        &self,
        topic: &str,
        commands: Vec<Vec<Bytes>>,
    ) -> LegacyStreamResult<Vec<Reply>> {
        if self.locate(topic).await? != TopicLocation::Stream {
            return Ok(None);
        }
        self.write_or_create(topic, commands, None).await?.map(reject_errors).transpose()
    }

    /// Executes commands that may create the topic's stream. There are no replies if the Redis key `unless` exists.
    pub(super) async fn write_or_create(
        &self,
        topic: &str,
        commands: Vec<Vec<Bytes>>,
        unless: Option<&str>,
    ) -> LegacyStreamResult<Vec<Reply>> {
        let mut retries = self.client.conflict_retries("find where the topic is stored");
        loop {
            retries.begin_attempt().await?;
            let location = self.locate(topic).await?;
            let fence = match location {
                // No stream is frozen before this key exists.
                TopicLocation::Undecided => CLOSED_KEY.to_owned(),
                TopicLocation::Stream => frozen_key(topic),
                TopicLocation::Log { .. } => return Ok(None),
            };
            let absent = (fence.as_bytes(), WritePrecondition::Absent);
            let replies = self.data.execute_fenced(commands.clone(), unless.map(str::as_bytes), absent).await;
            if replies.is_some() {
                return Ok(replies);
            }
            if location == TopicLocation::Stream {
                return Ok((!self.leave_if_frozen(topic).await?).then(Vec::new));
            }
            if self.client.get(CLOSED_KEY).await?.is_none() {
                return Ok(Some(Vec::new()));
            }
            self.known.is_closed.store(true, Ordering::Relaxed);
        }
    }

    /// If the stream is frozen, returns true once the topic is in the log. The request completes the migration itself, because the node
    /// that began it may be dead.
    async fn leave_if_frozen(&self, topic: &str) -> Result<bool, Problem> {
        if self.client.get(frozen_key(topic)).await?.is_none() {
            return Ok(false);
        }
        self.known.is_closed.store(true, Ordering::Relaxed);
        let _turn = self.migration_turn.lock().await;
        if !matches!(self.known.get(topic), Some(TopicLocation::Log { .. })) {
            self.complete_migration(topic).await?;
            self.remember_log(topic).await?;
        }
        Ok(true)
    }

    async fn remember_log(&self, topic: &str) -> Result<TopicLocation, Problem> {
        let stamps_until_ms = self.stamps_until_ms(topic).await?;
        Ok(self.known.remember(topic, TopicLocation::Log { stamps_until_ms }))
    }
}
