//! Where records come from: each source gives the same ones again, in the same order, from any position that was committed.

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

/// So many records are read at once, at most.
pub(crate) const PORTION_RECORDS: usize = 4_096;

/// And so many bytes, and one record more.
pub(crate) const PORTION_BYTES: usize = 1 << 20;

/// A source under way.
#[derive(Debug)]
pub(crate) enum Source {
    Topic(Topic),
    Keys(Keys),
    Files(Files),
}

/// What was read at once, all of one split.
#[derive(Debug, Default)]
pub(crate) struct Portion {
    pub(crate) items: Vec<Item>,
    /// Whether a batch ends here.
    pub(crate) is_last: bool,
}

#[derive(Debug)]
pub(crate) enum Item {
    Record(Record),
    /// There is one that cannot be taken.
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
    /// Its place among others, for records without a time.
    pub(crate) order: i64,
}

impl Portion {
    /// Whether nothing new has come.
    pub(crate) fn is_idle(&self) -> bool {
        self.items.iter().all(|item| matches!(item, Item::HasMore(..)))
    }

    fn push(&mut self, record: Record, mark: Mark) {
        self.items.push(Item::Record(record));
        self.items.push(Item::Passed(mark));
    }
}

/// Where a job begins. A batch takes what is there now.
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

/// Where a stream goes on after a batch.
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
    /// Goes on at a position.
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

    /// What comes next; nothing where nothing has come for so long. Dropping the future loses nothing that was not given.
    pub(crate) async fn next(&mut self, patience: Duration) -> Result<Portion, Trouble> {
        match self {
            Self::Topic(topic) => topic.next(patience).await,
            Self::Keys(keys) => keys.next(patience).await,
            Self::Files(files) => files.next(patience).await,
        }
    }

    /// What a batch that has reached its end did not read, as sentences.
    pub(crate) async fn skipped(&mut self) -> Result<Vec<String>, Trouble> {
        match self {
            Self::Files(files) => files.skipped().await,
            Self::Topic(_) | Self::Keys(_) => Ok(Vec::new()),
        }
    }

    /// Whether a source that returns nothing has nothing: it is also silent while the node that serves it is paused or cut off.
    pub(crate) async fn is_drained(&mut self, client: &Client) -> bool {
        match self {
            Self::Topic(topic) => topic.lag(client).await == Some(0),
            Self::Keys(keys) => keys.is_drained().await,
            // The worker reads them itself.
            Self::Files(_) => true,
        }
    }

    /// How many records, or bytes of files, are known to wait; `None` where that is not known.
    pub(crate) async fn lag(&mut self, client: &Client) -> Option<u64> {
        match self {
            Self::Topic(topic) => topic.lag(client).await,
            Self::Keys(_) => None,
            Self::Files(files) => Some(files.lag()),
        }
    }
}
