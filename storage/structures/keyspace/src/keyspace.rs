//! Commands that iterate over all keys of a database.

use crate::arguments::is_keyword;
use crate::head::{KeyHeadRecord, StringOrCollection};
use crate::key_layout::{ORDER_BITS, decode_head_key, format_hash_prefix, parse_hash_prefix};
use crate::keys::type_name;
use crate::placeholder::Placeholder;
use crate::read_cache::prefix_end;
use crate::reply::Reply;
use crate::scan::ScanRequest;
use crate::script_context::FetchedKeyListing;
use client::{Client, ClusterTime, Code, Error, PAGE_RECORDS, Range, Record};
use tokio::task::coop::consume_budget;

/// Heads begin with hexadecimal digits; store keys from this byte on are not Redis keys.
const BEYOND: u8 = b'g';

/// How many records the first page reads beyond the expected number of keys.
const EXTRA_RECORDS: u32 = 32;

/// Iterates over keys in store order, skipping collections' items.
struct KeyIterator<'a> {
    keys: &'a Client,
    starting_at: Vec<u8>,
    /// The length of the next page. It doubles up to [`PAGE_RECORDS`].
    page_records: u32,
    is_over: bool,
    /// Read when the first deadline is met, so before all later pages.
    time: Option<ClusterTime>,
}

impl<'a> KeyIterator<'a> {
    fn starting_at(keys: &'a Client, from: Vec<u8>) -> Self {
        Self { keys, starting_at: from, page_records: PAGE_RECORDS, is_over: false, time: None }
    }

    /// Limits the first page to little more than `count` keys.
    fn with_expected_count(self, count: usize) -> Self {
        let records = u32::try_from(count).unwrap_or(u32::MAX).saturating_add(EXTRA_RECORDS);
        Self { page_records: records.min(PAGE_RECORDS), ..self }
    }

    /// The next page of keys, possibly empty; `None` at the end.
    async fn next_page(&mut self) -> Result<Option<Vec<(Vec<u8>, KeyHeadRecord, Vec<u8>)>>, Error> {
        if self.is_over {
            return Ok(None);
        }
        let range = Range {
            start: self.starting_at.clone().into(),
            page_records: self.page_records,
            ..Range::default()
        };
        self.page_records = (2 * self.page_records).min(PAGE_RECORDS);
        let Some(page) = self.keys.scan(range).next_page().await? else { return Ok(None) };
        if self.time.is_none() && page.records.iter().any(|record| deadline_of(record).is_some()) {
            let time = *self.time.insert(self.keys.time().await?);
            // The key may have been renewed since the page was read.
            if page.records.iter().filter_map(deadline_of).any(|deadline_ms| time.has_passed(deadline_ms)) {
                return Ok(Some(Vec::new()));
            }
        }
        self.is_over = page.cursor.is_none();
        let mut found = Vec::new();
        for record in page.records {
            if record.key.first().is_none_or(|first| *first >= BEYOND) {
                self.is_over = true;
                break;
            }
            // The next page begins after the items of this page's last collection.
            self.starting_at = match record.key.iter().position(|byte| *byte == 0) {
                Some(end) => prefix_end(&[&record.key[..end], &[0]].concat()),
                None => [&record.key[..], &[0]].concat(),
            };
            let (Some(key), Some(head)) =
                (decode_head_key(&record.key), KeyHeadRecord::decode(&record.value))
            else {
                continue;
            };
            if let StringOrCollection::Collection(many) = &head.value
                && many.count > 1_000
            {
                self.starting_at = prefix_end(&self.starting_at);
            }
            if Placeholder::decode(&record.value).is_none() && self.time.is_none_or(|time| head.is_live(time))
            {
                found.push((key, head, record.key.to_vec()));
            }
        }
        Ok(Some(found))
    }
}

/// The deadline of a record that is the head of a key that expires.
fn deadline_of(record: &Record) -> Option<u64> {
    decode_head_key(&record.key).filter(|_| Placeholder::decode(&record.value).is_none())?;
    Some(KeyHeadRecord::decode(&record.value)?.expires_at_ms).filter(|deadline_ms| *deadline_ms != 0)
}

/// Whether a command is about all keys of a database, and not one of [`COMMANDS`](crate::COMMANDS).
pub fn is_keyspace_command(name: &[u8]) -> bool {
    ["keys", "scan", "dbsize", "randomkey", "flushdb", "flushall"].iter().any(|known| is_keyword(name, known))
}

/// The keys of a database that match a glob pattern, in no order.
pub async fn find_matching_keys(client: &Client, pattern: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let (mut walk, mut found) = (KeyIterator::starting_at(client, Vec::new()), Vec::new());
    while let Some(keys) = walk.next_page().await? {
        for (key, ..) in keys {
            // A page of matches can take seconds.
            consume_budget().await;
            if common::pattern::matches(pattern, &key) {
                found.push(key);
            }
        }
    }
    Ok(found)
}

/// Counts the keys of a database, in linear time.
pub async fn count_keys(client: &Client) -> Result<usize, Error> {
    let (mut walk, mut count) = (KeyIterator::starting_at(client, Vec::new()), 0);
    while let Some(keys) = walk.next_page().await? {
        count += keys.len();
    }
    Ok(count)
}

/// A random key: the first one after a random hash.
pub async fn random_key(client: &Client) -> Result<Reply, Error> {
    let drawn = rand::random::<u64>() >> (64 - ORDER_BITS);
    for from in [format_hash_prefix(drawn), Vec::new()] {
        let mut walk = KeyIterator::starting_at(client, from).with_expected_count(1);
        while let Some(keys) = walk.next_page().await? {
            if let Some((key, ..)) = keys.into_iter().next() {
                return Ok(Reply::Bulk(key.into()));
            }
        }
    }
    Ok(Reply::Nothing)
}

/// One page of `SCAN`. It never ends between keys with the same hash.
pub async fn scan_page(client: &Client, scan: &ScanRequest) -> Result<Reply, Error> {
    if scan.cursor >> ORDER_BITS != 0 {
        return Ok(ScanRequest::page_reply(0, Vec::new()));
    }
    let (mut walk, mut found) = (
        KeyIterator::starting_at(client, format_hash_prefix(scan.cursor)).with_expected_count(scan.count),
        Vec::new(),
    );
    let (mut seen, mut last) = (0, 0);
    while let Some(keys) = walk.next_page().await? {
        for (key, head, place) in keys {
            consume_budget().await;
            let order = parse_hash_prefix(&place).unwrap_or_default();
            if seen >= scan.count && order != last {
                return Ok(ScanRequest::page_reply(order, found));
            }
            (seen, last) = (seen + 1, order);
            let is_kind =
                scan.kind.as_ref().is_none_or(|kind| kind.eq_ignore_ascii_case(type_name(&head).as_bytes()));
            if is_kind && scan.matches_pattern(&key) {
                found.push(Reply::Bulk(key.into()));
            }
        }
    }
    Ok(ScanRequest::page_reply(0, found))
}

/// Lists `count` keys from a hash on, plus any others with the last one's hash.
pub(crate) async fn list_keys(client: &Client, from: u64, count: usize) -> Result<FetchedKeyListing, Error> {
    let (mut walk, mut listing, mut last) =
        (KeyIterator::starting_at(client, format_hash_prefix(from)), FetchedKeyListing::default(), None);
    loop {
        let keys = match walk.next_page().await {
            Ok(Some(keys)) => keys,
            // A database has no space before its first use.
            Ok(None) | Err(Error::Rejected { code: Code::UnknownSpace, .. }) => return Ok(listing),
            Err(error) => return Err(error),
        };
        for (_, head, place) in keys {
            let order = parse_hash_prefix(&place);
            if listing.keys.len() >= count && order != last {
                return Ok(FetchedKeyListing { next: order, ..listing });
            }
            last = order;
            listing.keys.insert(place, type_name(&head));
        }
    }
}

/// Removes all keys with their items; atomically if they are few. A watched key that is absent stays untouched.
pub async fn remove_all_keys(client: &Client) -> Result<(), Error> {
    let is_ours = |record: &&Record| {
        let is_placeholder = decode_head_key(&record.key).and(Placeholder::decode(&record.value)).is_some();
        record.key.first().is_some_and(|first| *first < BEYOND || *first == b'x') && !is_placeholder
    };
    let mut pages = client.scan(Range::default());
    while let Some(page) = pages.next_page().await? {
        let ours: Vec<&Record> = page.records.iter().filter(is_ours).collect();
        if !ours.is_empty() {
            ours.iter()
                .fold(client.transaction(), |removal, record| removal.delete(&record.key))
                .commit()
                .await?;
        }
    }
    Ok(())
}
