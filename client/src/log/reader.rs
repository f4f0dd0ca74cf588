//! Reads a topic page by page. Each page is a long poll that names its offsets, so any node can answer the next one.

use super::record::{Record, RecordJson};
use super::topic::Topic;
use crate::failover::RetryAndTimeoutPolicy;
use crate::{Client, Error};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The longest wait of one poll.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Where a read starts. As text: `start`, `end`, `42`, `time:1700000000000` or `0:42,1:7`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadStart {
    /// At the oldest record.
    #[default]
    Start,
    /// After the newest record.
    End,
    /// At this offset.
    Offset(u64),
    /// At the first record whose timestamp is at least this Unix time, in milliseconds.
    Time(u64),
    /// At an offset for each partition; other partitions are read from their start.
    Offsets(BTreeMap<u32, u64>),
}

/// A record that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumedRecord {
    /// The partition's index.
    pub partition: u32,
    /// The offset in that partition.
    pub offset: u64,
    /// The record.
    pub record: Record,
}

/// The result of one read. Records of open or aborted Kafka transactions are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordPage {
    /// The records, in order within each partition.
    pub records: Vec<ConsumedRecord>,
    /// Where to continue, for every partition that the reader covers. These are the offsets to commit.
    pub next_offsets: BTreeMap<u32, u64>,
    /// How many offsets were skipped because retention had removed them.
    pub lost: u64,
    /// What [`TopicReader::skip_damaged`] has skipped.
    pub damaged: Vec<DamagedOffsets>,
}

/// Offsets whose records are in a lost chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct DamagedOffsets {
    /// The partition's index.
    pub partition: u32,
    /// The first of them.
    pub start_offset: u64,
    /// The offset after the last.
    pub end_offset: u64,
}

/// A position in a topic, made by [`Client::read_topic`].
#[derive(Clone, Debug)]
#[must_use = "a reader does nothing until it is asked for a page"]
pub struct TopicReader {
    client: Client,
    path: String,
    partition: Option<u32>,
    from: ReadStart,
    records_max: Option<u32>,
    skips_damaged: bool,
}

impl Client {
    /// Reads a topic of the [partitioned log](crate::log); by default all its partitions, from their start.
    pub fn read_topic(&self, topic: &Topic) -> TopicReader {
        let (client, path) = (self.clone(), topic.path_of("records"));
        TopicReader {
            client,
            path,
            partition: None,
            from: ReadStart::Start,
            records_max: None,
            skips_damaged: false,
        }
    }
}

impl TopicReader {
    /// Reads only this partition.
    pub fn partition(self, partition: u32) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// Sets where the next page starts.
    pub fn from(self, from: ReadStart) -> Self {
        Self { from, ..self }
    }

    /// Limits the records of a page: 1 to 10,000, default 1,000. A page also ends after about 1 MiB.
    pub fn records_max(self, count: u32) -> Self {
        Self { records_max: Some(count), ..self }
    }

    /// Skips records whose chunk is lost, and lists them in [`RecordPage::damaged`]. Such a page may have no records although
    /// more follow.
    pub fn skip_damaged(self) -> Self {
        Self { skips_damaged: true, ..self }
    }

    /// Reads the next records. If there are none, it waits for up to `wait`, at most 20 s, and may return an empty page.
    /// Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the topic was deleted or an offset is beyond its partition's end, and with
    /// [`Code::Internal`](crate::Code::Internal) at damaged records, whose offsets it names; [`Error::Unavailable`] if no
    /// node responded, after which the reader can continue.
    pub async fn next_page(&mut self, wait: Duration) -> Result<RecordPage, Error> {
        // The end moves, so a poll that failed over would skip records. This turns it into offsets first.
        if self.from == ReadStart::End {
            let page = self.poll(Duration::ZERO).await?;
            if wait.is_zero() || !page.records.is_empty() || !page.damaged.is_empty() {
                return Ok(page);
            }
        }
        self.poll(wait.min(WAIT_MAX)).await
    }

    async fn poll(&mut self, wait: Duration) -> Result<RecordPage, Error> {
        #[derive(Deserialize)]
        struct RecordPageJson {
            records: Vec<RecordJson>,
            next: String,
            #[serde(default)]
            lost: u64,
            #[serde(default)]
            damaged: Vec<DamagedOffsets>,
        }
        let optional =
            |name, number: Option<u32>| number.map(|number| format!("&{name}={number}")).unwrap_or_default();
        let (partition, limit) = (optional("partition", self.partition), optional("limit", self.records_max));
        let skip = if self.skips_damaged { "&skip_damaged=true" } else { "" };
        let path =
            format!("{}&from={}&wait={}{partition}{limit}{skip}", self.path, self.from, wait.as_millis());
        let answer = self.client.send_http(&path, None, RetryAndTimeoutPolicy::LongPoll(wait)).await?;
        let RecordPageJson { records, next, lost, damaged } =
            serde_json::from_slice(&answer).map_err(unreadable_page)?;
        let decode = |json: RecordJson| {
            let (partition, offset) = (json.partition, json.offset);
            Ok(ConsumedRecord { partition, offset, record: json.into_record().map_err(unreadable_page)? })
        };
        let records = records.into_iter().map(decode).collect::<Result<_, Error>>()?;
        let next_offsets = parse_offsets(&next).ok_or_else(|| unreadable_page("it has no offsets"))?;
        self.from = ReadStart::Offsets(next_offsets.clone());
        Ok(RecordPage { records, next_offsets, lost, damaged })
    }
}

fn unreadable_page(why: impl fmt::Display) -> Error {
    Error::unavailable(format!("cannot read the page of records: {why}"))
}

fn parse_offsets(text: &str) -> Option<BTreeMap<u32, u64>> {
    let mut offsets = BTreeMap::new();
    for pair in text.split(',') {
        let (partition, offset) = pair.split_once(':')?;
        if offsets.insert(partition.parse().ok()?, offset.parse().ok()?).is_some() {
            return None;
        }
    }
    Some(offsets)
}

impl FromStr for ReadStart {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let start = match (text, text.strip_prefix("time:")) {
            ("start", _) => Some(Self::Start),
            ("end", _) => Some(Self::End),
            (_, Some(unix_ms)) => unix_ms.parse().ok().map(Self::Time),
            _ => text.parse().ok().map(Self::Offset).or_else(|| parse_offsets(text).map(Self::Offsets)),
        };
        start.ok_or_else(|| {
            "expected start, end, an offset, time:UNIX_MS, or offsets by partition as in 0:42,1:7".to_owned()
        })
    }
}

impl fmt::Display for ReadStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("start"),
            Self::End => f.write_str("end"),
            Self::Offset(offset) => write!(f, "{offset}"),
            Self::Time(unix_ms) => write!(f, "time:{unix_ms}"),
            Self::Offsets(offsets) if offsets.is_empty() => f.write_str("start"),
            Self::Offsets(offsets) => {
                offsets.iter().enumerate().try_for_each(|(index, (partition, offset))| {
                    write!(f, "{}{partition}:{offset}", if index == 0 { "" } else { "," })
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each kind of start survives its text, and a partition has only one offset.
    #[test]
    fn starts_are_text() {
        for text in ["start", "end", "42", "time:1700000000000", "0:42,1:7"] {
            assert_eq!(text.parse::<ReadStart>().unwrap().to_string(), text);
        }
        for text in ["", "-1", "time:", "0:1,", "0:1,0:2", "1,2"] {
            assert!(text.parse::<ReadStart>().is_err(), "{text}");
        }
    }
}
