//! The streamed lists of the service `Lease`.

use crate::messages::LeaseId;
use crate::pages::{PageCursor, PageReader, page_memory_bytes};
use crate::status::Status;
use crate::streamed_message::{ListSize, RowEncoder, RowSource};
use access::Reservation;
use access::etcd::{EtcdRights, KeyRangeAccess};
use bytes::Bytes;
use client::tree::{HistoryPosition, KeyRange};
use futures_util::future::BoxFuture;
use prost::Message;
use std::sync::Arc;
use trees::QueryKind;

/// A page of so many is too small to count, in JSON too.
const IDS_PER_PAGE: usize = 512;

/// Leases have no history that a second pass could read, so this holds their ids: a small part of what storing them takes.
pub(super) struct LeaseIdList {
    ids: std::vec::IntoIter<i64>,
    size: ListSize,
    memory: Arc<Reservation>,
}

/// The keys of a lease at one revision. Its own index has no history, so both passes go over all keys of the tree.
pub(super) struct LeaseKeyList<'a> {
    reader: &'a PageReader<'a>,
    lease: i64,
    revision: u64,
    size: ListSize,
    cursor: PageCursor,
}

impl LeaseIdList {
    pub(super) fn new(ids: Vec<i64>, memory: Reservation) -> Self {
        let mut size = ListSize::default();
        for &id in &ids {
            size.add_row(LeaseId { id }.encoded_len());
        }
        Self { ids: ids.into_iter(), size, memory: Arc::new(memory) }
    }
}

impl RowSource for LeaseIdList {
    fn size(&self) -> ListSize {
        self.size
    }

    fn encode_page<'f>(
        &'f mut self,
        encoder: &'f mut RowEncoder,
    ) -> BoxFuture<'f, Result<Option<Arc<Reservation>>, Status>> {
        let memory = (!self.ids.as_slice().is_empty()).then(|| self.memory.clone());
        for id in self.ids.by_ref().take(IDS_PER_PAGE) {
            encoder.push(&LeaseId { id });
        }
        Box::pin(std::future::ready(Ok(memory)))
    }
}

impl<'a> LeaseKeyList<'a> {
    /// Fails unless the caller may read every key: one may have been attached since its first check.
    pub(super) async fn measure(
        reader: &'a PageReader<'a>,
        lease: i64,
        revision: u64,
        rights: &EtcdRights,
    ) -> Result<Self, Status> {
        let mut list =
            Self { reader, lease, revision, size: ListSize::default(), cursor: PageCursor::default() };
        while let Some((keys, _memory)) = list.next_page().await? {
            for key in keys {
                rights.check_keys(KeyRangeAccess::Read, &key, &[])?;
                list.size.add_row(key.len());
            }
        }
        Ok(Self { cursor: PageCursor::default(), ..list })
    }

    async fn next_page(&mut self) -> Result<Option<(Vec<Bytes>, Reservation)>, Status> {
        if self.cursor.is_at_end {
            return Ok(None);
        }
        let memory = self.reader.reserve(page_memory_bytes(0)).await;
        let at = Some(HistoryPosition::end_of(self.revision));
        let kind = QueryKind::Range { range: KeyRange::ALL, at, limit: u64::MAX, counts_all: false };
        let page = self.reader.read(kind, false, &mut self.cursor).await?;
        let attached = page.rows.into_iter().filter(|row| row.entry.counters.lease == self.lease);
        Ok(Some((attached.map(|row| row.entry.key).collect(), memory)))
    }
}

impl RowSource for LeaseKeyList<'_> {
    fn size(&self) -> ListSize {
        self.size
    }

    fn encode_page<'f>(
        &'f mut self,
        encoder: &'f mut RowEncoder,
    ) -> BoxFuture<'f, Result<Option<Arc<Reservation>>, Status>> {
        Box::pin(async move {
            let Some((keys, memory)) = self.next_page().await? else { return Ok(None) };
            for key in &keys {
                encoder.push_bytes(key);
            }
            Ok(Some(Arc::new(memory)))
        })
    }
}
