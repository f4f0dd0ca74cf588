//! The [partitioned log](crate::log) in a transaction: a group's offsets, and records to produce.

use super::Draft;
use super::state::BufferedWrite;
use crate::Error;
use crate::log::{CommittedOffset, InboxWriteBuffer, Record, SPACE, Topic, offset_key};
use crate::sync::lock_ignoring_poison;
use proto::{Code, KeyExpiry};

impl Draft {
    /// Reads the offset at which `group` continues in a partition; `None` if it has committed none. If another transaction
    /// or a Kafka consumer commits that offset first, this transaction runs again.
    ///
    /// # Errors
    /// As any read, and [`Error::Rejected`] if the partition does not exist or the offset's key holds something else.
    pub async fn committed_offset(
        &self,
        topic: &Topic,
        group: &str,
        partition: u32,
    ) -> Result<Option<u64>, Error> {
        let key = offset_key(group, &topic.name, topic.check_partition(partition)?);
        let Some(value) = self.space(SPACE).get(&key).await? else { return Ok(None) };
        let committed = CommittedOffset::decode(&value).map_err(|error| {
            Error::rejected(Code::BadRequest, format!("the key {SPACE}/{key} holds no offset: {error}"))
        })?;
        Ok(committed.offset_in(topic.id))
    }

    /// Sets, at the commit, the offset at which `group` continues in a partition. To process each record once, start at the
    /// [`committed_offset`](Self::committed_offset) that this same transaction has read.
    ///
    /// # Errors
    /// As [`Client::time`](crate::Client::time), and [`Error::Rejected`] if the partition does not exist.
    pub async fn commit_offset(
        &self,
        topic: &Topic,
        group: &str,
        partition: u32,
        offset: u64,
    ) -> Result<(), Error> {
        let key = offset_key(group, &topic.name, topic.check_partition(partition)?);
        let now = self.client.time().await.inspect_err(|_| self.note_failed_read())?;
        self.space(SPACE).put(key, CommittedOffset::new(topic.id, offset, now.agreed_unix_ms()).encode());
        Ok(())
    }

    /// Appends a record to a topic, exactly once and shortly after the commit. Within a partition, it follows this
    /// transaction's earlier records, and those of every transaction that had committed when this one finished reading.
    ///
    /// If the topic is deleted first, or changed so that it refuses the record, the nodes log a warning and keep the record
    /// under the topic's [`undelivered_prefix`](crate::log::undelivered_prefix).
    ///
    /// # Errors
    /// [`Error::Rejected`] if the record is too large for the topic or for a value, lacks a key that the topic requires, or
    /// names a partition that does not exist.
    pub fn produce(&self, topic: &Topic, record: Record) -> Result<(), Error> {
        lock_ignoring_poison(&self.state).produced.push(&self.client, topic, &record)
    }

    /// Turns the produced records into writes.
    pub(super) async fn buffer_inbox_writes(&self, produced: InboxWriteBuffer) -> Result<(), Error> {
        let inboxes = self.space(SPACE);
        for (key, value) in produced.into_writes(&self.client).await? {
            inboxes.buffer_write(key, BufferedWrite::Put(value, KeyExpiry::Forever));
        }
        Ok(())
    }
}
