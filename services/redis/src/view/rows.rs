//! Reads ranges of a collection's items, from either end, at a cost proportional to the items returned.
//!
//! A command that stops for missing items restarts. So each read that continues a range is at least as long as the part
//! already cached, and a loop of single pops restarts a logarithmic number of times.

use super::{Collection, READ_MIN, View};
use crate::known::{At, Need, end_of};
use crate::stop::Stop;
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The first read of a range of unknown length, in records, and the factor by which the cached part grows with each further
/// read.
const OPEN_READ_MIN: usize = 256;
const OPEN_READ_GROWTH: usize = 4;

/// The most records that are read beyond what a command has asked for.
const READ_AHEAD_MAX: usize = 16_384;

/// With fewer changes than this, skipping deleted items costs less than remembering them.
const GAP_CHANGES_MIN: usize = 64;

/// Items with their names.
pub(crate) type Row = Vec<(Vec<u8>, Bytes)>;

/// The order in which a range is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// For each section and direction, a half-open range of keys in which the view has no item. Without it, each of many pops
/// would skip the deletions of all earlier pops.
#[derive(Debug, Default)]
pub(super) struct EmptyRanges(BTreeMap<(At, Direction), (Vec<u8>, Vec<u8>)>);

impl EmptyRanges {
    /// Shortens the gaps around a new item, whose section is the first `prefix_bytes` of its key.
    pub(super) fn note_put(&mut self, (db, key): &At, prefix_bytes: usize) {
        if self.0.is_empty() {
            return;
        }
        for direction in [Direction::Ascending, Direction::Descending] {
            let gap = self.0.get_mut(&((*db, key[..prefix_bytes].to_vec()), direction));
            match (gap.filter(|(from, to)| from <= key && key < to), direction) {
                (Some((_, to)), Direction::Ascending) => to.clone_from(key),
                (Some((from, _)), Direction::Descending) => *from = [key, &[0][..]].concat(),
                (None, _) => {}
            }
        }
    }
}

/// A range query on a collection's items.
struct RowQuery {
    /// The prefix of their keys; the rest of a key is the item's name.
    prefix: Vec<u8>,
    /// The inclusive start; `end` is exclusive.
    start: Vec<u8>,
    end: Vec<u8>,
    count: usize,
    direction: Direction,
    /// Whether the range may end long before `count` items and before the end of the section.
    is_open: bool,
}

impl RowQuery {
    fn new(prefix: Vec<u8>, (from, to): (&[u8], Option<&[u8]>), count: usize, direction: Direction) -> Self {
        let end = to.map_or_else(|| end_of(&prefix), |to| [&prefix, to].concat());
        Self { start: [&prefix, from].concat(), end, prefix, count, direction, is_open: false }
    }

    /// How many records to read if `missing` are lacking and `known` of the same range are cached.
    fn read_count(&self, missing: usize, known: usize) -> usize {
        let guess = (known * (OPEN_READ_GROWTH - 1)).max(OPEN_READ_MIN);
        let needed = if self.is_open { missing.min(guess) } else { missing };
        needed.max(known.min(READ_AHEAD_MAX)).max(READ_MIN)
    }
}

impl View<'_> {
    /// Reads at most `count` items of a section, from a name on.
    pub(crate) fn first(
        &mut self,
        of: &Collection,
        section: u8,
        from: &[u8],
        count: usize,
    ) -> Result<Row, Stop> {
        let query = RowQuery::new(of.key(section, &[]).1, (from, None), count, Direction::Ascending);
        self.row(of, &query, named)
    }

    /// Reads at most `count` values of a section, from a name on.
    pub(crate) fn first_values(
        &mut self,
        of: &Collection,
        section: u8,
        from: &[u8],
        count: usize,
    ) -> Result<Vec<Bytes>, Stop> {
        let query = RowQuery::new(of.key(section, &[]).1, (from, None), count, Direction::Ascending);
        self.row(of, &query, |_, value| value.clone())
    }

    /// Reads at most `count` items of a section in descending order, from before a name or from the end.
    pub(crate) fn last(
        &mut self,
        of: &Collection,
        section: u8,
        before: Option<&[u8]>,
        count: usize,
    ) -> Result<Row, Stop> {
        let query = RowQuery::new(of.key(section, &[]).1, (&[], before), count, Direction::Descending);
        self.row(of, &query, named)
    }

    /// Reads at most `count` items in a half-open range of names whose size is unknown.
    pub(crate) fn range(
        &mut self,
        of: &Collection,
        section: u8,
        names: (&[u8], Option<&[u8]>),
        count: usize,
        direction: Direction,
    ) -> Result<Row, Stop> {
        let query =
            RowQuery { is_open: true, ..RowQuery::new(of.key(section, &[]).1, names, count, direction) };
        self.row(of, &query, named)
    }

    /// Reads all items of a collection. Each name starts with its section.
    pub(crate) fn contents(&mut self, of: &Collection) -> Result<Row, Stop> {
        let query =
            RowQuery::new(of.base.clone(), (&of.many.start(), None), usize::MAX, Direction::Ascending);
        self.row(of, &query, named)
    }

    fn row<T>(
        &mut self,
        of: &Collection,
        query: &RowQuery,
        make: impl Fn(&[u8], &Bytes) -> T,
    ) -> Result<Vec<T>, Stop> {
        let RowQuery { prefix, start, end, count, direction, .. } = query;
        if *count == 0 || start >= end {
            return Ok(Vec::new());
        }
        let db = of.at.0;
        // The cached range at the end where the read starts, within the section.
        let (from, to) = match direction {
            _ if self.is_begun(of) => (start.clone(), end.clone()),
            Direction::Ascending => {
                let (from, to) = match self.known.around(db, start) {
                    Some(stretch) => stretch,
                    None => (self.known.stretch_to(db, start).unwrap_or(start), &start[..]),
                };
                (from.max(prefix).to_vec(), to.min(end).to_vec())
            }
            Direction::Descending => {
                let from = self.known.stretch_to(db, end).unwrap_or(end);
                let to = self.known.around(db, from).map_or(&end[..], |(_, to)| to);
                (from.max(prefix).to_vec(), to.min(&end_of(prefix)).to_vec())
            }
        };
        let (first, beyond) = (start.max(&from), end.min(&to));
        let found = self.known_items(of, query, (first, beyond), make);
        if found.len() == *count || (first, beyond) == (start, end) {
            return Ok(found);
        }
        let missing = count - found.len();
        let count = query.read_count(missing, self.known.count_within(db, &from, &to));
        let prefix = prefix.clone();
        let need = match direction {
            Direction::Ascending => Need::After { db, prefix, from: to, count },
            Direction::Descending => Need::Before { db, prefix, before: Some(from), count },
        };
        if self.needs.insert(need) {
            self.needed_rows += count.min(missing).min(of.count());
        }
        Err(Stop::Missing)
    }

    /// The items of a fully cached range of keys, with the view's changes applied.
    fn known_items<T>(
        &mut self,
        of: &Collection,
        query: &RowQuery,
        (from, to): (&[u8], &[u8]),
        make: impl Fn(&[u8], &Bytes) -> T,
    ) -> Vec<T> {
        let (db, direction) = (of.at.0, query.direction);
        // A range over all sections has no gap: `note_put` would not find it.
        let has_gap = self.changes.len() >= GAP_CHANGES_MIN && query.prefix.len() > of.base.len();
        let section = has_gap.then(|| ((db, query.prefix.clone()), direction));
        let gap = section.as_ref().and_then(|section| self.gaps.0.get(section));
        let (low, high) = match (gap.map(|(from, to)| (&from[..], &to[..])), direction) {
            (Some(gap), Direction::Ascending) if gap.0 <= from => (from.max(gap.1).min(to), to),
            (Some(gap), Direction::Descending) if gap.1 >= to => (from, to.min(gap.0).max(from)),
            _ => (from, to),
        };
        let stored = self.known.within(db, low, high);
        let changes = self.changes.range((db, low.to_vec())..(db, high.to_vec()));
        let changes = changes.map(|((_, key), change)| (&key[..], change.value.as_ref()));
        let (mut found, mut first_key) = (Vec::new(), None);
        let add = |(key, value)| {
            first_key.get_or_insert(key);
            found.push(make(<[u8]>::split_at(key, query.prefix.len()).1, value));
        };
        match direction {
            Direction::Ascending => merge(stored, changes, Ordering::Less).take(query.count).for_each(add),
            Direction::Descending => {
                merge(stored.rev(), changes.rev(), Ordering::Greater).take(query.count).for_each(add);
            }
        }
        if let Some(section) = section {
            let gap = match direction {
                Direction::Ascending => (from.to_vec(), first_key.unwrap_or(to).to_vec()),
                Direction::Descending => {
                    (first_key.map_or_else(|| from.to_vec(), |key| [key, &[0]].concat()), to.to_vec())
                }
            };
            self.gaps.0.insert(section, gap);
        }
        found
    }
}

fn named(name: &[u8], value: &Bytes) -> (Vec<u8>, Bytes) {
    (name.to_vec(), value.clone())
}

/// Overlays changes on stored items. In both, each key compares to the next as `order`.
fn merge<'a>(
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
