//! A source that reads a topic of the partitioned log. Each partition is a split.
//!
//! It works in rounds: it notes the end of every partition, and reads up to those ends, one page of each partition in turn.
//! A partition holds the watermark back until it has reached its end, so no record is late because another partition was read
//! first.

use super::record::{READ_RECORDS_MAX, SourceItem, SourceReadResult, SourceRecord};
use crate::position::{LogPosition, PositionUpdate};
use client::Client;
use client::log::{ConsumedRecord, ReadStart, RecordPage, Topic};
use common::btree::CollectBTree;
use service_work_engine::{AttemptError, TopicUrl};
use std::collections::VecDeque;
use std::time::Duration;

/// A source that reads a topic of the partitioned log.
#[derive(Debug)]
pub(crate) struct LogSourceReader {
    client: Client,
    url: TopicUrl,
    /// After the records that were returned.
    at: LogPosition,
    /// As described for this round; `None` before the first.
    topic: Option<Topic>,
    /// The partitions that this round has yet to finish, each with the offset at which it ends.
    backlog: VecDeque<(u32, u64)>,
}

/// A job starts at the oldest records, and a batch ends at the newest.
pub(super) async fn initial_position(
    client: &Client,
    url: &TopicUrl,
    is_batch: bool,
) -> Result<LogPosition, AttemptError> {
    let Topic { id, partitions, .. } = url.describe(client, None).await?;
    Ok(LogPosition {
        topic_id: id,
        next: partitions.iter().map(|bounds| bounds.start_offset).collect(),
        until: is_batch.then(|| partitions.iter().map(|bounds| bounds.end_offset).collect()),
    })
}

impl LogSourceReader {
    pub(super) fn new(client: &Client, url: &TopicUrl, at: &LogPosition) -> Self {
        Self {
            client: client.clone(),
            url: url.clone(),
            at: at.clone(),
            topic: None,
            backlog: VecDeque::new(),
        }
    }

    pub(super) async fn next(&mut self, timeout: Duration) -> Result<SourceReadResult, AttemptError> {
        let mut portion = SourceReadResult::default();
        let is_batch = self.at.until.is_some();
        let starts_round = self.backlog.is_empty();
        if starts_round {
            if !is_batch && !self.await_records(timeout).await? {
                return Ok(portion);
            }
            let topic = self.url.describe(&self.client, Some(self.at.topic_id)).await?;
            self.backlog = self.unread_partitions(&topic).collect();
            self.topic = Some(topic);
            portion
                .items
                .extend(self.backlog.iter().map(|(partition, _)| SourceItem::HasMore(*partition, true)));
        }
        let (Some(topic), Some(&(partition, end))) = (&self.topic, self.backlog.front()) else {
            portion.is_last = is_batch;
            return Ok(portion);
        };
        let from = self.at.next_offset(partition);
        let records_max = (end - from).min(READ_RECORDS_MAX as u64) as u32;
        let mut reader = self
            .client
            .read_topic(topic)
            .partition(partition)
            .from(ReadStart::Offset(from))
            .records_max(records_max);
        // Only an open Kafka transaction hides records before the end. A batch needs them; a stream gets them in a later round.
        let page = reader.next_page(if is_batch { timeout } else { Duration::ZERO }).await?;
        let next = push_page(&mut portion, page, partition, (from, end));
        self.at.advance_to(partition, next);
        portion.items.extend(finish_turn(&mut self.backlog, (from, next), is_batch));
        Ok(portion)
    }

    /// Whether any partition, also a new one, has something to read within `timeout`.
    async fn await_records(&self, timeout: Duration) -> Result<bool, AttemptError> {
        let Some(topic) = &self.topic else { return Ok(true) };
        let from = ReadStart::Offsets((0..).zip(self.at.next.iter().copied()).collect_map());
        let page = self.client.read_topic(topic).from(from).records_max(1).next_page(timeout).await?;
        Ok(page.next_offsets.iter().any(|(partition, next)| *next > self.at.next_offset(*partition)))
    }

    /// The partitions with unread offsets, and where those end.
    fn unread_partitions(&self, topic: &Topic) -> impl Iterator<Item = (u32, u64)> {
        let current = || topic.partitions.iter().map(|bounds| bounds.end_offset).collect();
        let ends: Vec<u64> = self.at.until.clone().unwrap_or_else(current);
        (0..).zip(ends).filter(|(partition, end)| self.at.next_offset(*partition) < *end)
    }

    /// The number of unread offsets.
    pub(super) async fn lag(&self) -> Option<u64> {
        let topic = self.url.describe(&self.client, Some(self.at.topic_id)).await.ok()?;
        Some(
            self.unread_partitions(&topic).map(|(partition, end)| end - self.at.next_offset(partition)).sum(),
        )
    }
}

/// Ends the turn of the backlog's first partition, which was read at `from` up to `next`. Returns the item that releases the
/// watermark if the partition has reached its end.
///
/// A partition that an open transaction blocks leaves a stream's round, so that the source waits instead of polling it. It
/// still holds the watermark back, or the records behind the transaction would be late.
fn finish_turn(
    backlog: &mut VecDeque<(u32, u64)>,
    (from, next): (u64, u64),
    is_batch: bool,
) -> Option<SourceItem> {
    let (partition, end) = backlog.pop_front()?;
    if next < end && (is_batch || next > from) {
        backlog.push_back((partition, end));
    }
    (next >= end).then_some(SourceItem::HasMore(partition, false))
}

/// Adds the part before `end` of a page that was read at `from`, and returns the offset after that part.
fn push_page(
    portion: &mut SourceReadResult,
    page: RecordPage,
    partition: u32,
    (from, end): (u64, u64),
) -> u64 {
    let mut reached = from.saturating_add(page.lost).min(end);
    if reached > from {
        portion.items.push(SourceItem::Position(PositionUpdate::Expired { partition, next: reached }));
    }
    for ConsumedRecord { offset, record, .. } in page.records.into_iter().take_while(|it| it.offset < end) {
        let key = record.key.map(|key| String::from_utf8_lossy(&key).into_owned());
        portion.items.push(match record.value {
            Some(bytes) => SourceItem::Record(SourceRecord { bytes, key, split: partition, order: 0 }),
            None => SourceItem::Unreadable("the record has no value".to_owned()),
        });
        reached = offset + 1;
        portion.items.push(SourceItem::Position(PositionUpdate::Offset { partition, next: reached }));
    }
    // Transactions' markers, aborted records and compacted ones take offsets too.
    let next = page.next_offsets.get(&partition).map_or(reached, |next| (*next).clamp(reached, end));
    if next > reached {
        portion.items.push(SourceItem::Position(PositionUpdate::Offset { partition, next }));
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only its end releases the watermark, and a stream does not read a blocked partition again in the same round.
    #[test]
    fn a_blocked_partition_holds_the_watermark() {
        for (next, is_batch, is_read_again, is_released) in [
            (5, false, false, false),
            (5, true, true, false),
            (7, false, true, false),
            (9, false, false, true),
        ] {
            let mut backlog = VecDeque::from([(3, 9)]);
            let item = finish_turn(&mut backlog, (5, next), is_batch);
            assert_eq!(matches!(item, Some(SourceItem::HasMore(3, false))), is_released, "{next} {is_batch}");
            assert_eq!(backlog.contains(&(3, 9)), is_read_again, "{next} {is_batch}");
        }
    }
}
