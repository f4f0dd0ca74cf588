//! The partitioned log, which Kafka clients also use: topics, records and the offsets of consumer groups.
//!
//! [`Client::produce`](crate::Client::produce) appends records and [`Client::read_topic`](crate::Client::read_topic) reads
//! them. In a transaction, a program commits its offset, its result keys and its output records together. Each input
//! record then takes effect exactly once, even if the program crashes or runs twice:
//!
//! ```no_run
//! # async fn example(client: flotilla_client::Client) -> Result<(), flotilla_client::Error> {
//! use flotilla_client::log::{ReadStart, Record};
//! use std::time::Duration;
//!
//! let (orders, invoices) = (client.describe_topic("orders").await?, client.describe_topic("invoices").await?);
//! loop {
//!     client.transact(async |t| {
//!         let from = ReadStart::Offset(t.committed_offset(&orders, "billing", 0).await?.unwrap_or(0));
//!         let mut reader = client.read_topic(&orders).partition(0).from(from).records_max(100);
//!         let page = reader.next_page(Duration::from_secs(1)).await?;
//!         for order in &page.records {
//!             t.put(format!("billed/{}", order.offset), "yes");
//!             t.produce(&invoices, Record::new(format!("invoice for order {}", order.offset)))?;
//!         }
//!         t.commit_offset(&orders, "billing", 0, page.next_offsets[&0]).await
//!     }).await?;
//! }
//! # }
//! ```
//!
//! Offsets and a transaction's records are keys of the space [`SPACE`]. The records wait there in an inbox, from which the
//! nodes move them into their partitions, so readers see them shortly after the commit, and one partition at a time.

mod inbox;
mod keys;
mod offset;
mod producer;
mod reader;
mod record;
mod topic;

pub use crate::fault::DAMAGED_RECORDS_CODE;
pub use inbox::InboxEntry;
pub(crate) use inbox::InboxWriteBuffer;
pub use keys::{
    InboxKey, OFFSETS_PREFIX, OffsetKey, SPACE, group_offsets_prefix, inbox_prefix, offset_key,
    undelivered_prefix,
};
pub use offset::CommittedOffset;
pub use producer::RecordLocation;
pub use reader::{ConsumedRecord, DamagedOffsets, ReadStart, RecordPage, TopicReader};
pub use record::{Record, partition_for_key};
pub use topic::{PartitionBounds, Topic};
