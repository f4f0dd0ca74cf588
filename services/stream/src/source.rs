//! Record sources. Each replays the same records, in the same order, from any committed position.

mod files;
mod keys;
mod topic;

pub(crate) use files::Files;
pub(crate) use keys::Keys;
pub(crate) use topic::{Topic, is_kept};

use crate::plan::Origin;
use crate::position::{FilesAt, KeysAt, Mark, Position, TopicAt};
use bytes::Bytes;
use client::Client;
use service_work::Trouble;
use std::time::Duration;

/// The maximum number of records per read.
pub(crate) const PORTION_RECORDS: usize = 4_096;

/// The maximum bytes per read, which one record may exceed.
pub(crate) const PORTION_BYTES: usize = 1 << 20;

/// An open source.
#[derive(Debug)]
pub(crate) enum Source {
    Topic(Topic),
    Keys(Keys),
    Files(Files),
}

/// The result of one read, all from one split.
#[derive(Debug, Default)]
pub(crate) struct Portion {
    pub(crate) items: Vec<Item>,
    /// Whether a batch job's input ends here.
    pub(crate) is_last: bool,
}

#[derive(Debug)]
pub(crate) enum Item {
    Record(Record),
    /// A record that cannot be read, with the reason.
    Unread(String),
    Passed(Mark),
    HasMore(u32, bool),
}

#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) bytes: Bytes,
    /// The key whose value it is.
    pub(crate) key: Option<String>,
    /// See [`Clock`](crate::clock::Clock).
    pub(crate) split: u32,
    /// Its sequence number, for records without a timestamp.
    pub(crate) order: i64,
}

impl Portion {
    /// Whether the read returned nothing new.
    pub(crate) fn is_idle(&self) -> bool {
        self.items.iter().all(|item| matches!(item, Item::HasMore(..)))
    }

    fn push(&mut self, record: Record, mark: Mark) {
        self.items.push(Item::Record(record));
        self.items.push(Item::Passed(mark));
    }
}

/// A job's start position. A batch covers the input that exists now.
pub(crate) async fn first_position(
    client: &Client,
    origin: &Origin,
    is_batch: bool,
) -> Result<Position, Trouble> {
    Ok(match origin {
        Origin::Topic(name) => {
            let until = if is_batch { Some(topic::newest(client, name).await?) } else { None };
            Position::Topic(TopicAt { next: 1, until })
        }
        Origin::Keys { .. } => Position::Keys(KeysAt::default()),
        Origin::Files(patterns) if is_batch => Position::Files(files::as_they_are(patterns).await?),
        Origin::Files(_) => Position::Files(FilesAt::default()),
    })
}

/// The position at which a stream continues after a batch.
pub(crate) fn position_after(batch: &Position) -> Position {
    let mut position = batch.clone();
    match &mut position {
        Position::Topic(at) => at.until = None,
        Position::Keys(_) => {}
        Position::Files(at) => {
            at.is_closed = false;
            at.files.values_mut().for_each(|file| file.until = None);
        }
    }
    position
}

impl Source {
    /// Opens the source at a position.
    pub(crate) fn open(client: &Client, origin: &Origin, position: &Position, is_batch: bool) -> Self {
        match (origin, position) {
            (Origin::Topic(name), Position::Topic(at)) => Self::Topic(Topic::new(client, name, at)),
            (Origin::Keys { space, prefix }, Position::Keys(at)) => {
                Self::Keys(Keys::new(client.space(space), prefix, at, is_batch))
            }
            (Origin::Files(patterns), Position::Files(at)) => Self::Files(Files::new(patterns, at)),
            _ => unreachable!("a job's source never changes"),
        }
    }

    /// Reads the next records; empty after the timeout. Cancel-safe: no unreturned record is lost.
    pub(crate) async fn next(&mut self, patience: Duration) -> Result<Portion, Trouble> {
        match self {
            Self::Topic(topic) => topic.next(patience).await,
            Self::Keys(keys) => keys.next(patience).await,
            Self::Files(files) => files.next(patience).await,
        }
    }

    /// Describes the input that a finished batch skipped.
    pub(crate) async fn skipped(&mut self) -> Result<Vec<String>, Trouble> {
        match self {
            Self::Files(files) => files.skipped().await,
            Self::Topic(_) | Self::Keys(_) => Ok(Vec::new()),
        }
    }

    /// Whether a silent source really has no records: it is also silent while the node that serves it is paused or
    /// partitioned.
    pub(crate) async fn is_drained(&mut self, client: &Client) -> bool {
        match self {
            Self::Topic(topic) => topic.lag(client).await == Some(0),
            Self::Keys(keys) => keys.is_drained().await,
            // The worker reads them itself.
            Self::Files(_) => true,
        }
    }

    /// The number of unread records, or bytes for files; `None` if unknown.
    pub(crate) async fn lag(&mut self, client: &Client) -> Option<u64> {
        match self {
            Self::Topic(topic) => topic.lag(client).await,
            Self::Keys(_) => None,
            Self::Files(files) => Some(files.lag()),
        }
    }
}
