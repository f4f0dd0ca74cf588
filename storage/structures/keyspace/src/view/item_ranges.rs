//! Reads ranges of a collection's items, from either end, at a cost proportional to the items returned.
//!
//! A command that stops for missing items restarts. So each read that continues a range is at least as long as the part
//! already cached, and a loop of single pops restarts a logarithmic number of times.

use super::overflow::drop_unreferenced_parts;
use super::{CollectionHandle, ITEM_OVERHEAD_BYTES, NamedItems, READ_MIN, ScanDirection, TxnView};
use crate::error::CommandError;
use crate::read_cache::{ReadRequest, prefix_end};
use bytes::Bytes;
use std::cmp::Ordering;

/// The first read of a range of unknown length, in records, and the factor by which the cached part grows with each further
/// read.
const OPEN_READ_MIN: usize = 256;
const OPEN_READ_GROWTH: usize = 4;

/// The maximum read-ahead beyond a command's request, in records.
const READ_AHEAD_MAX: usize = 16_384;

/// With fewer changes than this, skipping deleted items costs less than remembering them.
const GAP_CHANGES_MIN: usize = 64;

/// A range query on a collection's items.
struct ItemRangeQuery {
    /// The prefix of their keys; the rest of a key is the item's name.
    prefix: Vec<u8>,
    /// The inclusive start; `end` is exclusive.
    start: Vec<u8>,
    end: Vec<u8>,
    count: usize,
    direction: ScanDirection,
    /// Whether the range may end long before `count` items and before the end of the section.
    is_open: bool,
}

impl ItemRangeQuery {
    fn new(
        prefix: Vec<u8>,
        (from, to): (&[u8], Option<&[u8]>),
        count: usize,
        direction: ScanDirection,
    ) -> Self {
        let end = to.map_or_else(|| prefix_end(&prefix), |to| [&prefix, to].concat());
        Self { start: [&prefix, from].concat(), end, prefix, count, direction, is_open: false }
    }

    /// How many records to read, given `missing` uncached and `known` cached records of the same range.
    fn read_count(&self, missing: usize, known: usize) -> usize {
        let guess = (known * (OPEN_READ_GROWTH - 1)).max(OPEN_READ_MIN);
        let needed = if self.is_open { missing.min(guess) } else { missing };
        needed.max(known.min(READ_AHEAD_MAX)).max(READ_MIN)
    }
}

impl TxnView<'_> {
    /// Reads at most `count` items of a section, from a name on.
    pub(crate) fn first_items(
        &mut self,
        of: &CollectionHandle,
        section: u8,
        from: &[u8],
        count: usize,
    ) -> Result<NamedItems, CommandError> {
        let query =
            ItemRangeQuery::new(of.item_key(section, &[]).1, (from, None), count, ScanDirection::Ascending);
        self.query_items(of, &query, to_named_item)
    }

    /// Reads at most `count` values of a section, from a name on.
    pub(crate) fn first_values(
        &mut self,
        of: &CollectionHandle,
        section: u8,
        from: &[u8],
        count: usize,
    ) -> Result<Vec<Bytes>, CommandError> {
        let query =
            ItemRangeQuery::new(of.item_key(section, &[]).1, (from, None), count, ScanDirection::Ascending);
        self.query_items(of, &query, |_, value| value.clone())
    }

    /// Reads at most `count` items of a section in descending order, from before a name or from the end.
    pub(crate) fn last_items(
        &mut self,
        of: &CollectionHandle,
        section: u8,
        before: Option<&[u8]>,
        count: usize,
    ) -> Result<NamedItems, CommandError> {
        let query =
            ItemRangeQuery::new(of.item_key(section, &[]).1, (&[], before), count, ScanDirection::Descending);
        self.query_items(of, &query, to_named_item)
    }

    /// Reads at most `count` items in a half-open range of names whose size is unknown.
    pub(crate) fn items_in_range(
        &mut self,
        of: &CollectionHandle,
        section: u8,
        names: (&[u8], Option<&[u8]>),
        count: usize,
        direction: ScanDirection,
    ) -> Result<NamedItems, CommandError> {
        let query = ItemRangeQuery {
            is_open: true,
            ..ItemRangeQuery::new(of.item_key(section, &[]).1, names, count, direction)
        };
        self.query_items(of, &query, to_named_item)
    }

    /// Reads all items of a collection. Each name starts with its section.
    pub(crate) fn all_items(&mut self, of: &CollectionHandle) -> Result<NamedItems, CommandError> {
        let query = ItemRangeQuery::new(
            of.base.clone(),
            (&of.meta.first_item_key(), None),
            usize::MAX,
            ScanDirection::Ascending,
        );
        let mut items = self.query_items(of, &query, to_named_item)?;
        drop_unreferenced_parts(&mut items);
        Ok(items)
    }

    fn query_items<T>(
        &mut self,
        of: &CollectionHandle,
        query: &ItemRangeQuery,
        make: impl Fn(&[u8], &Bytes) -> T,
    ) -> Result<Vec<T>, CommandError> {
        let ItemRangeQuery { prefix, start, end, count, direction, .. } = query;
        if *count == 0 || start >= end {
            return Ok(Vec::new());
        }
        let db = of.head_key.0;
        // The cached range at the end where the read starts, within the section.
        let (from, to) = match direction {
            _ if self.is_newly_created(of) => (start.clone(), end.clone()),
            ScanDirection::Ascending => {
                let (from, to) = match self.cache.range_containing(db, start) {
                    Some(stretch) => stretch,
                    None => (self.cache.start_of_range_reaching(db, start).unwrap_or(start), &start[..]),
                };
                (from.max(prefix).to_vec(), to.min(end).to_vec())
            }
            ScanDirection::Descending => {
                let from = self.cache.start_of_range_reaching(db, end).unwrap_or(end);
                let to = self.cache.range_containing(db, from).map_or(&end[..], |(_, to)| to);
                (from.max(prefix).to_vec(), to.min(&prefix_end(prefix)).to_vec())
            }
        };
        let (first, beyond) = (start.max(&from), end.min(&to));
        self.command_memory.meter().check()?;
        let mut bytes = 0;
        let found = self.cached_items(of, query, (first, beyond), |name, value| {
            bytes += name.len() + ITEM_OVERHEAD_BYTES;
            make(name, value)
        });
        self.command_memory.add(bytes)?;
        if found.len() == *count || (first, beyond) == (start, end) {
            return Ok(found);
        }
        let missing = count - found.len();
        let count = query.read_count(missing, self.cache.count_in_range(db, &from, &to));
        let prefix = prefix.clone();
        let need = match direction {
            ScanDirection::Ascending => ReadRequest::After { db, prefix, from: to, count },
            ScanDirection::Descending => ReadRequest::Before { db, prefix, before: Some(from), count },
        };
        if self.needs.insert(need) {
            self.needed_rows += count.min(missing).min(of.item_count());
        }
        Err(CommandError::MissingData)
    }

    /// The items of a fully cached range of keys, with the view's changes applied.
    fn cached_items<T>(
        &mut self,
        of: &CollectionHandle,
        query: &ItemRangeQuery,
        (from, to): (&[u8], &[u8]),
        mut make: impl FnMut(&[u8], &Bytes) -> T,
    ) -> Vec<T> {
        let (db, direction) = (of.head_key.0, query.direction);
        // A range over all sections is never recorded as empty: `record_put` would not find it.
        let has_gap = self.changes.len() >= GAP_CHANGES_MIN && query.prefix.len() > of.base.len();
        let section = has_gap.then(|| ((db, query.prefix.clone()), direction));
        let gap = section.as_ref().and_then(|section| self.gaps.0.get(section));
        let (low, high) = match (gap.map(|(from, to)| (&from[..], &to[..])), direction) {
            (Some(gap), ScanDirection::Ascending) if gap.0 <= from => (from.max(gap.1).min(to), to),
            (Some(gap), ScanDirection::Descending) if gap.1 >= to => (from, to.min(gap.0).max(from)),
            _ => (from, to),
        };
        let stored =
            self.cache.iter_range(db, low, high).filter(|(key, _)| !self.field_expiry.is_hidden(db, key));
        let changes = self.changes.range((db, low.to_vec())..(db, high.to_vec()));
        let changes = changes.map(|((_, key), change)| (&key[..], change.value.as_ref()));
        let (mut found, mut first_key) = (Vec::new(), None);
        let add = |(key, value)| {
            first_key.get_or_insert(key);
            found.push(make(<[u8]>::split_at(key, query.prefix.len()).1, value));
        };
        match direction {
            ScanDirection::Ascending => {
                overlay_changes(stored, changes, Ordering::Less).take(query.count).for_each(add)
            }
            ScanDirection::Descending => {
                overlay_changes(stored.rev(), changes.rev(), Ordering::Greater)
                    .take(query.count)
                    .for_each(add);
            }
        }
        if let Some(section) = section {
            let gap = match direction {
                ScanDirection::Ascending => (from.to_vec(), first_key.unwrap_or(to).to_vec()),
                ScanDirection::Descending => {
                    (first_key.map_or_else(|| from.to_vec(), |key| [key, &[0]].concat()), to.to_vec())
                }
            };
            self.gaps.0.insert(section, gap);
        }
        found
    }
}

fn to_named_item(name: &[u8], value: &Bytes) -> (Vec<u8>, Bytes) {
    (name.to_vec(), value.clone())
}

/// Overlays changes on stored items. In both, each key compares to the next as `order`.
fn overlay_changes<'a>(
    stored: impl Iterator<Item = (&'a [u8], &'a Bytes)>,
    changes: impl Iterator<Item = (&'a [u8], Option<&'a Bytes>)>,
    order: Ordering,
) -> impl Iterator<Item = (&'a [u8], &'a Bytes)> {
    let (mut stored, mut changes) = (stored.peekable(), changes.peekable());
    std::iter::from_fn(move || {
        loop {
            let Some(&(changed, value)) = changes.peek() else { return stored.next() };
            if let Some(item) = stored.next_if(|(key, _)| (*key).cmp(changed) == order) {
                return Some(item);
            }
            stored.next_if(|(key, _)| *key == changed);
            changes.next();
            if let Some(value) = value {
                return Some((changed, value));
            }
        }
    })
}
