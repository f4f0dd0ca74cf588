//! Reads the pages of a streamed response.
//!
//! Each page names its position in the history, so any replica of any group returns the same rows, or refuses. A reader reserves
//! before it reads, and never waits for memory while it holds any that its client cannot release. So readers cannot deadlock.

use crate::messages::KeyValue;
use crate::status::{GrpcCode, Status};
use crate::streamed_message::field_bytes;
use access::{MemoryAccount, Reservation};
use bytes::Bytes;
use client::tree::{Tree, TreeEntry, TreeError};
use futures_util::future::BoxFuture;
use prost::Message;
use std::sync::OnceLock;
use trees::{QueryKind, TreePage, TreeQuery};

/// The size of a page with more than one row.
const PAGE_BYTES: u32 = 256 << 10;

/// How often a page is requested. Clients do not retry a response that has begun, so it outlasts several request timeouts.
const ATTEMPTS_MAX: u32 = 4;

/// A tree, as a streamed response reads it.
pub(crate) trait PageSource: Sync {
    fn page<'f>(
        &'f self,
        query: &'f TreeQuery<'f>,
        bytes_max: u32,
    ) -> BoxFuture<'f, Result<TreePage, TreeError>>;
}

pub(crate) struct PageReader<'a> {
    tree: &'a dyn PageSource,
    pub(crate) account: &'a MemoryAccount,
    /// All pages must have the same.
    incarnation: OnceLock<u64>,
}

/// How far a query has come.
#[derive(Clone, Default)]
pub(crate) struct PageCursor {
    next: Option<Bytes>,
    pub(crate) is_at_end: bool,
}

/// The memory for a page as read, decoded and encoded, if no row has more than `value_bytes`. Small rows grow most.
pub(crate) fn page_memory_bytes(value_bytes: usize) -> usize {
    8 * PAGE_BYTES as usize + 4 * value_bytes
}

/// The length in protobuf of an `entry` that was read without its value, once it `has_value`.
pub(crate) fn key_value_bytes(entry: TreeEntry, has_value: bool) -> usize {
    let value_bytes = if has_value && entry.value_bytes > 0 { field_bytes(entry.value_bytes) } else { 0 };
    KeyValue::from(entry).encoded_len() + value_bytes
}

impl<'a> PageReader<'a> {
    /// Without an `incarnation`, that of the first page counts.
    pub(crate) fn new(
        tree: &'a dyn PageSource,
        account: &'a MemoryAccount,
        incarnation: Option<u64>,
    ) -> Self {
        Self { tree, account, incarnation: incarnation.map_or_else(OnceLock::new, OnceLock::from) }
    }

    /// Waits until the client gives up.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation {
        self.account.reserve_without_deadline(bytes..=bytes).await
    }

    /// Reads the page at `cursor`, and advances that.
    pub(crate) async fn read(
        &self,
        kind: QueryKind<'_>,
        has_values: bool,
        cursor: &mut PageCursor,
    ) -> Result<TreePage, Status> {
        // The connection's other calls run in this task.
        tokio::task::yield_now().await;
        let page =
            self.read_with_retries(&TreeQuery { kind, has_values, cursor: cursor.next.as_deref() }).await?;
        if *self.incarnation.get_or_init(|| page.state.incarnation) != page.state.incarnation {
            return Err(Status::COMPACTED);
        }
        // A slice would keep the whole page.
        cursor.next = page.cursor.as_deref().map(Bytes::copy_from_slice);
        cursor.is_at_end = cursor.next.is_none();
        Ok(page)
    }

    async fn read_with_retries(&self, query: &TreeQuery<'_>) -> Result<TreePage, Status> {
        let mut attempts = 1;
        loop {
            match self.tree.page(query, PAGE_BYTES).await.map_err(Status::from) {
                Err(status) if status.code == GrpcCode::Unavailable && attempts < ATTEMPTS_MAX => {
                    attempts += 1
                }
                page => return page,
            }
        }
    }
}

impl PageSource for Tree {
    fn page<'f>(
        &'f self,
        query: &'f TreeQuery<'f>,
        bytes_max: u32,
    ) -> BoxFuture<'f, Result<TreePage, TreeError>> {
        Box::pin(self.query_page(query, bytes_max))
    }
}
