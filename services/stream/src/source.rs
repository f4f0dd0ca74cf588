//! Record sources. Each replays the same records, in the same order, from any committed position.

mod files;
mod keys;
mod log;
mod record;
mod topic;

pub(crate) use files::FileSourceReader;
pub(crate) use files::cluster::ClusterFileReader;
pub(crate) use keys::KeySourceReader;
pub(crate) use log::LogSourceReader;
pub(crate) use record::{SourceItem, SourceReadResult, SourceRecord};
pub(crate) use topic::{TopicSourceReader, is_durable_topic};

use crate::plan::SourcePlan;
use crate::position::{
    ClusterSourcePosition, FileSourcePosition, KeySourcePosition, SourcePosition, TopicPosition,
};
use client::Client;
use client::files::FileClient;
use service_work_engine::AttemptError;
use std::time::Duration;

/// An open source.
#[derive(Debug)]
pub(crate) enum SourceReader {
    Topic(TopicSourceReader),
    Log(LogSourceReader),
    Keys(KeySourceReader),
    Files(FileSourceReader),
    ClusterFiles(ClusterFileReader),
}

/// A job's start position. A batch covers the input that exists now.
pub(crate) async fn initial_position(
    client: &Client,
    origin: &SourcePlan,
    is_batch: bool,
) -> Result<SourcePosition, AttemptError> {
    Ok(match origin {
        SourcePlan::Topic(name) => {
            let until = if is_batch { Some(topic::latest_offset(client, name).await?) } else { None };
            SourcePosition::Topic(TopicPosition { next: 1, until })
        }
        SourcePlan::Log(url) => SourcePosition::Log(log::initial_position(client, url, is_batch).await?),
        SourcePlan::Keys { .. } => SourcePosition::Keys(KeySourcePosition::default()),
        SourcePlan::Files(patterns) if is_batch => {
            SourcePosition::Files(files::bounded_file_positions(patterns).await?)
        }
        SourcePlan::Files(_) => SourcePosition::Files(FileSourcePosition::default()),
        SourcePlan::ClusterFiles(_) => SourcePosition::ClusterFiles(ClusterSourcePosition::default()),
    })
}

/// The position at which a stream continues after a batch.
pub(crate) fn position_after_batch(batch: &SourcePosition) -> SourcePosition {
    let mut position = batch.clone();
    match &mut position {
        SourcePosition::Topic(at) => at.until = None,
        SourcePosition::Log(at) => at.until = None,
        SourcePosition::Keys(_) => {}
        SourcePosition::ClusterFiles(at) => at.is_closed = false,
        SourcePosition::Files(at) => {
            at.is_closed = false;
            at.files.values_mut().for_each(|file| file.until = None);
        }
    }
    position
}

impl SourceReader {
    /// Opens the source at a position.
    pub(crate) fn open(
        client: &Client,
        origin: &SourcePlan,
        position: &SourcePosition,
        is_batch: bool,
    ) -> Self {
        match (origin, position) {
            (SourcePlan::Topic(name), SourcePosition::Topic(at)) => {
                Self::Topic(TopicSourceReader::new(client, name, at))
            }
            (SourcePlan::Log(url), SourcePosition::Log(at)) => {
                Self::Log(LogSourceReader::new(client, url, at))
            }
            (SourcePlan::Keys { space, prefix }, SourcePosition::Keys(at)) => {
                Self::Keys(KeySourceReader::new(client.space(space), prefix, at, is_batch))
            }
            (SourcePlan::Files(patterns), SourcePosition::Files(at)) => {
                Self::Files(FileSourceReader::new(patterns, at))
            }
            (SourcePlan::ClusterFiles(urls), SourcePosition::ClusterFiles(at)) => {
                Self::ClusterFiles(ClusterFileReader::new(FileClient::new(client), urls, at, is_batch))
            }
            _ => unreachable!("a job's source never changes"),
        }
    }

    /// Reads the next records; empty after the timeout. Cancel-safe: no unreturned record is lost.
    pub(crate) async fn next(&mut self, timeout: Duration) -> Result<SourceReadResult, AttemptError> {
        match self {
            Self::Topic(topic) => topic.next(timeout).await,
            Self::Log(log) => log.next(timeout).await,
            Self::Keys(keys) => keys.next(timeout).await,
            Self::Files(files) => files.next(timeout).await,
            Self::ClusterFiles(files) => files.next(timeout).await,
        }
    }

    /// Describes the input that a finished batch skipped.
    pub(crate) async fn describe_skipped(&mut self) -> Result<Vec<String>, AttemptError> {
        match self {
            Self::Files(files) => files.describe_skipped().await,
            Self::ClusterFiles(files) => files.describe_skipped().await,
            Self::Topic(_) | Self::Log(_) | Self::Keys(_) => Ok(Vec::new()),
        }
    }

    /// Whether a silent source really has no records: it is also silent while the node that serves it is paused or
    /// partitioned.
    pub(crate) async fn is_drained(&mut self, client: &Client) -> bool {
        match self {
            Self::Topic(topic) => topic.lag(client).await == Some(0),
            Self::Log(log) => log.lag().await == Some(0),
            Self::Keys(keys) => keys.is_drained().await,
            // The worker reads files locally, so no node can delay them.
            Self::Files(_) => true,
            Self::ClusterFiles(files) => files.is_drained().await,
        }
    }

    /// The number of unread records, or bytes for files; `None` if unknown.
    pub(crate) async fn lag(&mut self, client: &Client) -> Option<u64> {
        match self {
            Self::Topic(topic) => topic.lag(client).await,
            Self::Log(log) => log.lag().await,
            Self::Keys(_) => None,
            Self::Files(files) => Some(files.lag()),
            Self::ClusterFiles(files) => Some(files.lag()),
        }
    }
}
