//! Listing keys in order, page by page. Each page is a read of its own: keys that others change between two
//! pages may be seen in either state, but no key is seen twice and none that stays is missed.

use crate::operation::{Answered, Kind, Operation, owned};
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::try_unfold;
use proto::Code;
use proto::request::item::{self, Record};

/// The most records of a page unless told otherwise.
pub const PAGE_RECORDS: u32 = 1000;

/// The most bytes of a page unless told otherwise.
pub const PAGE_BYTES: u32 = 256 << 10;

/// Which keys to list, and in what pieces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// Only keys that start so. Default: empty, all.
    pub prefix: Bytes,
    /// Only keys at or after this one. Default: empty, all.
    pub start: Bytes,
    /// Only keys strictly after this one: the cursor of an earlier [`Page`]. Default: none.
    pub after: Option<Bytes>,
    /// The most records of a page, at least 1. Default [`PAGE_RECORDS`].
    pub page_records: u32,
    /// The most bytes of keys and values of a page; a single larger record still comes. Default [`PAGE_BYTES`].
    pub page_bytes: u32,
}

impl Default for Range {
    fn default() -> Self {
        Self {
            prefix: Bytes::new(),
            start: Bytes::new(),
            after: None,
            page_records: PAGE_RECORDS,
            page_bytes: PAGE_BYTES,
        }
    }
}

impl Range {
    /// All keys that start with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self { prefix: owned(prefix), ..Self::default() }
    }
}

/// A piece of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// In byte order of their keys; the other way round where the last were asked for.
    pub records: Vec<Record>,
    /// Where the next page goes on ([`Range::after`], or `before` of [`Client::last`](crate::Client::last)); `None` after the last one.
    pub cursor: Option<Bytes>,
}

impl Client {
    /// Lists the keys of `range` in byte order, page by page.
    pub fn scan(&self, range: Range) -> Scan {
        Scan { client: self.clone(), range, ended: false }
    }

    /// The last keys that start with `prefix`, before `before` where that is given, the very last first; at most `limit` of them.
    /// All of them must be in one shard: its name in braces stands in the prefix, as in `{room}/`.
    ///
    /// # Errors
    /// As any read.
    pub async fn last(
        &self,
        prefix: impl AsRef<[u8]>,
        before: Option<&[u8]>,
        limit: u32,
    ) -> Result<Page, Error> {
        let bytes_max = self.page_bytes_max(PAGE_BYTES);
        self.read_page(Kind::Last { prefix: owned(prefix), before: before.map(owned), limit, bytes_max })
            .await
    }

    /// No page is larger than a batch.
    fn page_bytes_max(&self, wanted: u32) -> u32 {
        wanted.min(u32::try_from(self.core.shared.limits().batch_bytes_max).unwrap_or(u32::MAX))
    }

    async fn read_page(&self, kind: Kind) -> Result<Page, Error> {
        let Answered::Page { records, more } = self.core.call(Operation(kind), &self.options).await? else {
            unreachable!("an answer of another kind is a fault of its attempt")
        };
        let cursor = records.last().filter(|_| more).map(|record| record.key.clone());
        Ok(Page { records, cursor })
    }
}

/// A listing under way: made by [`Client::scan`](crate::Client::scan). A failed page can be asked for again.
#[derive(Debug)]
pub struct Scan {
    client: Client,
    range: Range,
    ended: bool,
}

impl Scan {
    /// The next page; `None` after the last one.
    ///
    /// # Errors
    /// As any read; the scan stays where it was.
    pub async fn next_page(&mut self) -> Result<Option<Page>, Error> {
        if self.ended {
            return Ok(None);
        }
        let Range { prefix, start, after, page_records: limit, page_bytes } = self.range.clone();
        if limit == 0 {
            return Err(Error::rejected(Code::BadRequest, "page_records must be at least 1: 0"));
        }
        let bytes_max = self.client.page_bytes_max(page_bytes);
        let scan = item::Operation::Scan { prefix, start, after, limit, bytes_max };
        let page = self.client.read_page(Kind::Item(scan)).await?;
        if !self.is_in_order(&page.records) {
            return Err(Error::unavailable("page is out of order"));
        }
        self.ended = page.cursor.is_none();
        self.range.after.clone_from(&page.cursor);
        Ok(Some(page))
    }

    /// A page that does not go on strictly after the last one would make the scan loop or lose keys.
    fn is_in_order(&self, records: &[Record]) -> bool {
        let after = self.range.after.iter();
        let keys: Vec<&Bytes> = after.chain(records.iter().map(|record| &record.key)).collect();
        keys.is_sorted_by(|left, right| left < right)
    }

    /// The pages as a stream, up to the first error.
    pub fn pages(self) -> impl Stream<Item = Result<Page, Error>> + Send {
        try_unfold(self, |mut scan| async move {
            let page = scan.next_page().await?;
            Ok(page.map(|page| (page, scan)))
        })
    }

    /// The records of all pages, at most `limit` of them, in memory.
    ///
    /// # Errors
    /// As any read.
    pub async fn collect(mut self, limit: usize) -> Result<Vec<Record>, Error> {
        let mut all = Vec::new();
        while all.len() < limit {
            let left = u32::try_from(limit - all.len()).unwrap_or(u32::MAX);
            self.range.page_records = self.range.page_records.min(left);
            let Some(page) = self.next_page().await? else { break };
            all.extend(page.records);
        }
        all.truncate(limit);
        Ok(all)
    }
}
