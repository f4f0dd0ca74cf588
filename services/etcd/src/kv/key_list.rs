//! The keys of a range that is too large to hold. One pass over the index measures them, and a second sends them.

use super::range::{BY_VALUE, is_filtered, is_sorted, passes_filters};
use super::sort_batch::{SortBatch, SortKey};
use crate::framing::Encoding;
use crate::messages::{KeyValue, RangeRequest, RangeResponse, ResponseHeader, if_positive, key_range};
use crate::pages::{PageCursor, PageReader, key_value_bytes, page_memory_bytes};
use crate::status::Status;
use crate::streamed_message::{
    LIST_CHANGED, ListSize, ProtobufField, RowEncoder, RowSource, StreamedMessage,
};
use access::Reservation;
use client::tree::{HistoryPosition, KeyLookup, TreeEntry};
use futures_util::future::BoxFuture;
use std::collections::VecDeque;
use std::sync::Arc;
use trees::{QueryKind, TreePage};

const KVS: ProtobufField = ProtobufField::repeated(2, "kvs");

/// A sort takes at most this fraction of the memory for reads.
const SORT_MEMORY_DIVISOR: usize = 8;

/// The size of a query for sorted keys, unless it has one key.
const LOOKUP_BYTES_MAX: usize = 8 << 10;

pub(super) struct KeyList<'a> {
    reader: &'a PageReader<'a>,
    request: RangeRequest,
    at: HistoryPosition,
    size: ListSize,
    /// The keys in the range, and those that pass the filters.
    count: u64,
    matching: u64,
    /// The longest value that a pass reads.
    value_bytes_max: usize,
    /// What sorting all keys at once would take.
    sort_bytes: usize,
    pass: PassProgress,
}

#[derive(Default)]
struct PassProgress {
    rows: u64,
    cursor: PageCursor,
    /// The next keys of a sorted list, with the memory for them and their pages. Never empty.
    batch: Option<(VecDeque<SortKey>, Arc<Reservation>)>,
    /// The last key of the previous batch. Its sort key is read again, because it may hold a value.
    last_key: Option<Box<[u8]>>,
}

type EntryPage = (Vec<TreeEntry>, Arc<Reservation>);

impl<'a> KeyList<'a> {
    /// `at` replaces the revision of the checked `request`.
    pub(super) async fn measure(
        reader: &'a PageReader<'a>,
        request: RangeRequest,
        at: HistoryPosition,
    ) -> Result<Self, Status> {
        let (size, pass) = (ListSize::default(), PassProgress::default());
        let mut list = Self {
            reader,
            request,
            at,
            size,
            count: 0,
            matching: 0,
            value_bytes_max: 0,
            sort_bytes: 0,
            pass,
        };
        list.measure_in_key_order().await?;
        if is_sorted(&list.request) && list.matching > list.size.rows {
            // The limit leaves other keys in this order.
            let mut size = ListSize::default();
            while let Some((entries, _memory)) = list.next_page(false).await? {
                for entry in entries {
                    size.add_row(key_value_bytes(entry, !list.request.keys_only));
                }
            }
            (list.size, list.pass) = (size, PassProgress::default());
        }
        Ok(list)
    }

    pub(super) fn into_response(
        self,
        encoding: Encoding,
        header: Option<ResponseHeader>,
    ) -> StreamedMessage<'a> {
        let more = !self.request.count_only && self.matching > self.size.rows;
        let head = RangeResponse { header, kvs: Vec::new(), more, count: self.count.cast_signed() };
        StreamedMessage::new(encoding, &head).with_rows(KVS, Box::new(self))
    }

    async fn measure_in_key_order(&mut self) -> Result<(), Status> {
        let (request, mut cursor) = (&self.request, PageCursor::default());
        let limit = if request.count_only { 0 } else { if_positive(request.limit).unwrap_or(u64::MAX) };
        let needs_all = limit > 0 && (is_sorted(request) || is_filtered(request));
        while !cursor.is_at_end {
            let _memory = self.reader.reserve(page_memory_bytes(0)).await;
            let kind = self.query(if needs_all { u64::MAX } else { limit - self.size.rows }, true);
            let page = self.reader.read(kind, false, &mut cursor).await?;
            self.count += page.count;
            for entry in entries(page) {
                if !request.keys_only || request.sort_target == BY_VALUE {
                    self.value_bytes_max = self.value_bytes_max.max(entry.value_bytes);
                }
                if passes_filters(request, entry.counters) {
                    self.matching += 1;
                    self.sort_bytes += SortKey::memory_bytes_of(request, &entry);
                    if self.size.rows < limit {
                        self.size.add_row(key_value_bytes(entry, !request.keys_only));
                    }
                }
            }
        }
        if !needs_all {
            self.matching = self.count;
        }
        Ok(())
    }

    async fn next_page(&mut self, has_values: bool) -> Result<Option<EntryPage>, Status> {
        let page = match self.size.rows - self.pass.rows {
            0 => None,
            left if is_sorted(&self.request) => Box::pin(self.next_sorted(left, has_values)).await?,
            left => self.next_in_key_order(left, has_values).await?,
        };
        self.pass.rows += page.as_ref().map_or(0, |(entries, _)| entries.len() as u64);
        Ok(page)
    }

    async fn next_in_key_order(&mut self, left: u64, has_values: bool) -> Result<Option<EntryPage>, Status> {
        let mut cursor = self.pass.cursor.clone();
        if cursor.is_at_end {
            return Ok(None);
        }
        let memory = self.reader.reserve(page_memory_bytes(self.value_bytes_max)).await;
        let kind = self.query(if is_filtered(&self.request) { u64::MAX } else { left }, false);
        let page = self.reader.read(kind, has_values, &mut cursor).await?;
        self.pass.cursor = cursor;
        let matching = entries(page).filter(|entry| passes_filters(&self.request, entry.counters));
        Ok(Some((matching.take(left as usize).collect(), Arc::new(memory))))
    }

    async fn next_sorted(&mut self, left: u64, has_values: bool) -> Result<Option<EntryPage>, Status> {
        let (mut keys, memory) = match self.pass.batch.take() {
            Some(batch) => batch,
            None => self.select_batch(left).await?,
        };
        let (mut next, mut bytes) = (Vec::new(), 0);
        while bytes < LOOKUP_BYTES_MAX
            && let Some(SortKey { key, .. }) = keys.get(next.len())
        {
            bytes += key.len() + size_of::<HistoryPosition>();
            next.push(&key[..]);
        }
        let found = self.look_up(&next, has_values).await?;
        let Some(last) = keys.drain(..found.len()).next_back() else { return Ok(None) };
        self.pass.last_key = Some(last.key);
        self.pass.batch = (!keys.is_empty()).then(|| (keys, memory.clone()));
        Ok(Some((found, memory)))
    }

    /// Passes the whole range to find the next keys in order, as many as fit.
    async fn select_batch(&self, left: u64) -> Result<(VecDeque<SortKey>, Arc<Reservation>), Status> {
        let bytes_max = self.sort_bytes.min(self.reader.account.bytes_max() / SORT_MEMORY_DIVISOR);
        // The second page is for those that the connection still buffers.
        let memory = self.reader.reserve(bytes_max + 2 * page_memory_bytes(self.value_bytes_max)).await;
        let (request, has_values) = (&self.request, self.request.sort_target == BY_VALUE);
        let after = match self.pass.last_key.as_deref() {
            Some(key) => {
                self.look_up(&[key], has_values).await?.pop().map(|last| SortKey::of(request, &last))
            }
            None => None,
        };
        let (mut batch, mut cursor) = (SortBatch::new(after, left, bytes_max), PageCursor::default());
        while !cursor.is_at_end {
            let page = self.reader.read(self.query(u64::MAX, false), has_values, &mut cursor).await?;
            for entry in entries(page).filter(|entry| passes_filters(request, entry.counters)) {
                batch.offer(SortKey::of(request, &entry));
            }
        }
        Ok((batch.into_sorted().into(), Arc::new(memory)))
    }

    /// The first of `keys`, as many as fit a page.
    async fn look_up(&self, keys: &[&[u8]], has_value: bool) -> Result<Vec<TreeEntry>, Status> {
        let lookups = keys.iter().map(|&key| KeyLookup { key, at: Some(self.at), has_value }).collect();
        let page = self.reader.read(QueryKind::Keys(lookups), false, &mut PageCursor::default()).await?;
        entries(page).map(|entry| if entry.is_deletion() { Err(LIST_CHANGED) } else { Ok(entry) }).collect()
    }

    fn query(&self, limit: u64, counts_all: bool) -> QueryKind<'_> {
        let range = key_range(&self.request.key, &self.request.range_end);
        QueryKind::Range { range, at: Some(self.at), limit, counts_all }
    }
}

impl RowSource for KeyList<'_> {
    fn size(&self) -> ListSize {
        self.size
    }

    fn encode_page<'f>(
        &'f mut self,
        encoder: &'f mut RowEncoder,
    ) -> BoxFuture<'f, Result<Option<Arc<Reservation>>, Status>> {
        Box::pin(async move {
            let Some((entries, memory)) = self.next_page(!self.request.keys_only).await? else {
                return Ok(None);
            };
            for entry in entries {
                encoder.push(&KeyValue::from(entry));
            }
            Ok(Some(memory))
        })
    }
}

fn entries(page: TreePage) -> impl Iterator<Item = TreeEntry> {
    page.rows.into_iter().map(|row| row.entry)
}

// The tree in memory comes with debug assertions.
#[cfg(debug_assertions)]
#[cfg(test)]
mod tests;
