//! How much one atomic step may read and change, and how its changes reach the store.

use crate::known::At;
use crate::reply::Reply;
use crate::stop::{Stop, refused};
use crate::view::{Change, Viewed};
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The most keys that a command, transaction or script reads, and the most that it changes.
pub(crate) const KEYS_MAX: usize = 100_000;

/// The most records and bytes of one commit. Both are below the store's limits for bulk transactions.
const CHANGES_MAX: usize = 250_000;
const BYTES_MAX: usize = 16 << 20;

/// The most bytes under one hash tag: a shard's part of a transaction is one log entry.
pub(crate) const TAG_BYTES_MAX: usize = 1_500_000;

/// The approximate overhead of a change and of a condition in a log entry, in bytes.
const CHANGE_BYTES: usize = 6;
const CONDITION_BYTES: usize = 16;

/// A new collection with more records is written ahead of the commit, in chunks of this size.
pub(crate) const PIECE_CHANGES_MAX: usize = 1_000;

/// If a commit is too large as a whole, collections with more changed bytes than this are rewritten.
const RENEWED_BYTES_MIN: usize = 32 << 10;

const TOO_LARGE_TEXT: &str = "ERR too large for one atomic step, nothing was written: the limits are 100000 keys, \
                              16 MiB, and 1.5 MB under one hash tag";

/// The reply to each command of a unit that exceeds the limits.
pub(crate) const TOO_LARGE: Reply = Reply::Error(Cow::Borrowed(TOO_LARGE_TEXT));

/// Rejects a command with too many keys before it reads or changes one.
pub(crate) fn check_keys(count: usize) -> Result<(), Stop> {
    if count > KEYS_MAX { refused(TOO_LARGE_TEXT) } else { Ok(()) }
}

/// How the changes of a view reach the store.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CommitPlan {
    /// By one transaction, after the items of these new collections are written ahead.
    Commit {
        ahead: BTreeSet<At>,
    },
    /// They may fit if the collections with these heads are rewritten.
    Renew(BTreeSet<At>),
    TooLarge,
}

impl CommitPlan {
    pub(crate) fn of(viewed: &Viewed) -> Self {
        let Viewed { changes, begun, heads, .. } = viewed;
        let may_go_ahead = !begun.is_empty() && changes.len() > PIECE_CHANGES_MAX;
        let is_small = !may_go_ahead && changes.len() <= KEYS_MAX && total_bytes(viewed) <= TAG_BYTES_MAX;
        if heads.len() <= KEYS_MAX && (is_small || changes.is_empty()) {
            return Self::Commit { ahead: BTreeSet::new() };
        }
        if heads.len().max(changes.keys().filter(|at| is_head(at)).count()) > KEYS_MAX {
            return Self::TooLarge;
        }
        let begun_above = |records: usize| -> BTreeSet<At> {
            let is_above = |base: &&At| {
                let items = changes.range::<At, _>(*base..).take_while(|(at, _)| is_below(base, at));
                items.count() > records
            };
            begun.iter().filter(is_above).cloned().collect()
        };
        let ahead = begun_above(PIECE_CHANGES_MAX);
        if CommitSize::of(viewed, &ahead).fits() {
            return Self::Commit { ahead };
        }
        let ahead = begun_above(0);
        let size = CommitSize::of(viewed, &ahead);
        match size.renewable() {
            _ if size.fits() => Self::Commit { ahead },
            renewable if renewable.is_empty() => Self::TooLarge,
            renewable => Self::Renew(renewable),
        }
    }
}

/// The size of a commit, by hash tag and by collection.
#[derive(Default)]
struct CommitSize<'a> {
    changes: usize,
    bytes_by_tag: BTreeMap<&'a [u8], usize>,
    /// The bytes of changed items, by the heads of their collections.
    item_bytes: BTreeMap<(u16, &'a [u8]), usize>,
}

impl<'a> CommitSize<'a> {
    fn of(viewed: &'a Viewed, ahead: &BTreeSet<At>) -> Self {
        let mut size = Self::default();
        for (_, key) in &viewed.heads {
            *size.bytes_by_tag.entry(tag(key)).or_default() += key.len() + CONDITION_BYTES;
        }
        for (at, change) in viewed.changes.iter().filter(|(at, _)| !is_within(ahead, at)) {
            let (bytes, (db, key)) = (bytes_of((at, change)), at);
            size.changes += 1;
            *size.bytes_by_tag.entry(tag(key)).or_default() += bytes;
            if let Some(end) = key.iter().position(|byte| *byte == 0).filter(|_| key[0].is_ascii_hexdigit()) {
                *size.item_bytes.entry((*db, &key[..end])).or_default() += bytes;
            }
        }
        size
    }

    fn fits(&self) -> bool {
        self.changes <= CHANGES_MAX
            && self.bytes_by_tag.values().all(|bytes| *bytes <= TAG_BYTES_MAX)
            && self.bytes_by_tag.values().sum::<usize>() <= BYTES_MAX
    }

    /// The collections whose changes make the commit too large: the large ones, or else all under a tag that is too full.
    fn renewable(&self) -> BTreeSet<At> {
        let heads_where = |is_meant: &dyn Fn(&[u8], usize) -> bool| -> BTreeSet<At> {
            let meant = self.item_bytes.iter().filter(|((_, head), bytes)| is_meant(head, **bytes));
            meant.map(|((db, head), _)| (*db, head.to_vec())).collect()
        };
        match heads_where(&|_, bytes| bytes > RENEWED_BYTES_MIN) {
            large if large.is_empty() => heads_where(&|head, _| self.bytes_by_tag[tag(head)] > TAG_BYTES_MAX),
            large => large,
        }
    }
}

/// The bytes of all changes and conditions of a view.
pub(crate) fn total_bytes(viewed: &Viewed) -> usize {
    let conditions = viewed.heads.iter().map(|(_, key)| key.len() + CONDITION_BYTES);
    viewed.changes.iter().map(bytes_of).chain(conditions).sum()
}

pub(crate) fn bytes_of((at, change): (&At, &Change)) -> usize {
    at.1.len() + change.value.as_ref().map_or(0, Bytes::len) + CHANGE_BYTES
}

/// Whether a key of the store is a head. Only the keys of items and markers have a zero byte.
pub(crate) fn is_head((_, key): &At) -> bool {
    !key.contains(&0)
}

/// Whether a key is in one of the collections with these bases.
pub(crate) fn is_within(bases: &BTreeSet<At>, at: &At) -> bool {
    bases.range(..=at).next_back().is_some_and(|base| is_below(base, at))
}

fn is_below(base: &At, at: &At) -> bool {
    base.0 == at.0 && at.1.starts_with(&base.1)
}

/// The hash tag of a store key: from its first `{` to before the next `}`.
fn tag(key: &[u8]) -> &[u8] {
    let rest = &key[key.iter().position(|byte| *byte == b'{').unwrap_or_default()..];
    &rest[..rest.iter().position(|byte| *byte == b'}').unwrap_or(rest.len())]
}
