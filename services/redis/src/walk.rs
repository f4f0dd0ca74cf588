//! Commands that iterate over all keys of a database.

use crate::head::{Head, What};
use crate::keys::kind_of;
use crate::known::end_of;
use crate::place::{ORDER_BITS, from_order, key_at, order_of};
use crate::reply::Reply;
use crate::request::is;
use crate::scan::Scan;
use crate::script_context::KeyListing;
use bytes::Bytes;
use client::{Client, Code, Error, PAGE_RECORDS, Range};
use tokio::task::coop::consume_budget;

/// Heads begin with hexadecimal digits; store keys from this byte on are not Redis keys.
const BEYOND: u8 = b'g';

/// How many records the first page reads beyond the expected number of keys.
const EXTRA_RECORDS: u32 = 32;

/// Iterates over keys in store order, skipping collections' items.
struct Walk<'a> {
    keys: &'a Client,
    from: Vec<u8>,
    /// The length of the next page. It doubles up to [`PAGE_RECORDS`].
    page_records: u32,
    is_over: bool,
}

impl<'a> Walk<'a> {
    fn from(keys: &'a Client, from: Vec<u8>) -> Self {
        Self { keys, from, page_records: PAGE_RECORDS, is_over: false }
    }

    /// Limits the first page to little more than `count` keys.
    fn expecting(self, count: usize) -> Self {
        let records = u32::try_from(count).unwrap_or(u32::MAX).saturating_add(EXTRA_RECORDS);
        Self { page_records: records.min(PAGE_RECORDS), ..self }
    }

    /// The next page of keys, possibly empty; `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<(Vec<u8>, Head, Vec<u8>)>>, Error> {
        if self.is_over {
            return Ok(None);
        }
        let range =
            Range { start: self.from.clone().into(), page_records: self.page_records, ..Range::default() };
        self.page_records = (2 * self.page_records).min(PAGE_RECORDS);
        let Some(page) = self.keys.scan(range).next_page().await? else { return Ok(None) };
        let mut time = None;
        self.is_over = page.cursor.is_none();
        let mut found = Vec::new();
        for record in page.records {
            if record.key.first().is_none_or(|first| *first >= BEYOND) {
                self.is_over = true;
                break;
            }
            // The next page begins after the items of this page's last collection.
            self.from = match record.key.iter().position(|byte| *byte == 0) {
                Some(end) => end_of(&[&record.key[..end], &[0]].concat()),
                None => [&record.key[..], &[0]].concat(),
            };
            let (Some(key), Some(head)) = (key_at(&record.key), Head::read(&record.value)) else { continue };
            if let What::Many(many) = &head.what
                && many.count > 1_000
            {
                self.from = end_of(&self.from);
            }
            if head.until != 0 && time.is_none() {
                time = Some(self.keys.time().await?);
            }
            if time.is_none_or(|time| head.is_live(time)) {
                found.push((key, head, record.key.to_vec()));
            }
        }
        Ok(Some(found))
    }
}

/// Whether a command is about all keys of a database, and not one of [`crate::table`].
pub(crate) fn is_over_all_keys(name: &[u8]) -> bool {
    ["keys", "scan", "dbsize", "randomkey", "flushdb", "flushall"].iter().any(|known| is(name, known))
}

pub(crate) async fn keys(client: &Client, pattern: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let (mut walk, mut found) = (Walk::from(client, Vec::new()), Vec::new());
    while let Some(keys) = walk.next().await? {
        for (key, ..) in keys {
            // A page of matches can take seconds.
            consume_budget().await;
            if service_bus::matches(pattern, &key) {
                found.push(key);
            }
        }
    }
    Ok(found)
}

pub(crate) async fn count(client: &Client) -> Result<usize, Error> {
    let (mut walk, mut count) = (Walk::from(client, Vec::new()), 0);
    while let Some(keys) = walk.next().await? {
        count += keys.len();
    }
    Ok(count)
}

/// A random key: the first one after a random hash.
pub(crate) async fn any(client: &Client) -> Result<Reply, Error> {
    let drawn = rand::random::<u64>() >> (64 - ORDER_BITS);
    for from in [from_order(drawn), Vec::new()] {
        let mut walk = Walk::from(client, from).expecting(1);
        while let Some(keys) = walk.next().await? {
            if let Some((key, ..)) = keys.into_iter().next() {
                return Ok(Reply::Bulk(key.into()));
            }
        }
    }
    Ok(Reply::Nothing)
}

/// One page of `SCAN`. It never ends between keys with the same hash.
pub(crate) async fn scan(client: &Client, scan: &Scan) -> Result<Reply, Error> {
    if scan.cursor >> ORDER_BITS != 0 {
        return Ok(Scan::told(0, Vec::new()));
    }
    let (mut walk, mut found) =
        (Walk::from(client, from_order(scan.cursor)).expecting(scan.count), Vec::new());
    let (mut seen, mut last) = (0, 0);
    while let Some(keys) = walk.next().await? {
        for (key, head, place) in keys {
            consume_budget().await;
            let order = order_of(&place).unwrap_or_default();
            if seen >= scan.count && order != last {
                return Ok(Scan::told(order, found));
            }
            (seen, last) = (seen + 1, order);
            let is_kind =
                scan.kind.as_ref().is_none_or(|kind| kind.eq_ignore_ascii_case(kind_of(&head).as_bytes()));
            if is_kind && scan.is_wanted(&key) {
                found.push(Reply::Bulk(key.into()));
            }
        }
    }
    Ok(Scan::told(0, found))
}

/// Lists `count` keys from a hash on, plus any others with the last one's hash.
pub(crate) async fn list(client: &Client, from: u64, count: usize) -> Result<KeyListing, Error> {
    let (mut walk, mut listing, mut last) =
        (Walk::from(client, from_order(from)), KeyListing::default(), None);
    loop {
        let keys = match walk.next().await {
            Ok(Some(keys)) => keys,
            // A database has no space before its first use.
            Ok(None) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => return Ok(listing),
            Err(error) => return Err(error),
        };
        for (_, head, place) in keys {
            let order = order_of(&place);
            if listing.keys.len() >= count && order != last {
                return Ok(KeyListing { next: order, ..listing });
            }
            last = order;
            listing.keys.insert(place, kind_of(&head));
        }
    }
}

/// Removes all keys with their items; atomically if they are few.
pub(crate) async fn remove_all(client: &Client) -> Result<(), Error> {
    loop {
        let Some(page) = client.scan(Range::default()).next_page().await? else { return Ok(()) };
        let is_last = page.cursor.is_none();
        let is_ours = |key: &Bytes| key.first().is_some_and(|first| *first < BEYOND || *first == b'x');
        let ours: Vec<Bytes> = page.records.into_iter().map(|record| record.key).filter(is_ours).collect();
        if ours.is_empty() {
            return Ok(());
        }
        let removal = ours.iter().fold(client.transaction(), |removal, key| removal.delete(key));
        removal.commit().await?;
        if is_last {
            return Ok(());
        }
    }
}
