//! The limits on the reads and changes of one atomic step, and the plan for committing its changes.

use crate::error::CommandError;
use crate::read_cache::StoreKey;
use crate::reply::Reply;
use crate::view::{PendingWrite, ViewChangesAndReads};
use bytes::Bytes;
use common::btree::CollectBTree;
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
pub(crate) const CHUNK_CHANGES_MAX: usize = 1_000;

/// If a commit is too large as a whole, collections with more changed bytes than this are rewritten.
const REWRITTEN_BYTES_MIN: usize = 32 << 10;

const TOO_LARGE_TEXT: &str = "ERR too large for one atomic step, nothing was written: the limits are 100000 keys, \
                              16 MiB, and 1.5 MB under one hash tag";

/// The reply to each command of a unit that exceeds the limits.
pub(crate) const TOO_LARGE: Reply = Reply::Error(Cow::Borrowed(TOO_LARGE_TEXT));

/// Rejects a command with too many keys before it reads or changes one.
pub(crate) fn check_key_count(count: usize) -> Result<(), CommandError> {
    if count > KEYS_MAX { Err(CommandError::LimitExceeded(TOO_LARGE_TEXT.into())) } else { Ok(()) }
}

/// How the changes of a view reach the store.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CommitSizeVerdict {
    /// By one transaction, after the records with these prefixes are written ahead: new collections, and the parts of new values.
    Commit {
        ahead: BTreeSet<StoreKey>,
    },
    /// They may fit if the collections with these heads are rewritten.
    Rewrite(BTreeSet<StoreKey>),
    TooLarge,
}

impl CommitSizeVerdict {
    pub(crate) fn for_effects(viewed: &ViewChangesAndReads) -> Self {
        let ViewChangesAndReads { changes, created: begun, heads, .. } = viewed;
        let may_go_ahead = !begun.is_empty() && changes.len() > CHUNK_CHANGES_MAX;
        let is_small = !may_go_ahead && changes.len() <= KEYS_MAX && total_bytes(viewed) <= TAG_BYTES_MAX;
        if heads.len() <= KEYS_MAX && (is_small || changes.is_empty()) {
            return Self::Commit { ahead: BTreeSet::new() };
        }
        if heads.len().max(changes.keys().filter(|at| is_head_key(at)).count()) > KEYS_MAX {
            return Self::TooLarge;
        }
        let begun_above = |records: usize| -> BTreeSet<StoreKey> {
            let is_above = |base: &&StoreKey| {
                let items =
                    changes.range::<StoreKey, _>(*base..).take_while(|(at, _)| has_key_prefix(base, at));
                items.count() > records
            };
            begun.iter().filter(is_above).cloned().collect_set()
        };
        let ahead = begun_above(CHUNK_CHANGES_MAX);
        if CommitSize::measure_commit(viewed, &ahead).is_within_limits() {
            return Self::Commit { ahead };
        }
        let ahead = begun_above(0);
        let size = CommitSize::measure_commit(viewed, &ahead);
        match size.collections_to_rewrite() {
            _ if size.is_within_limits() => Self::Commit { ahead },
            renewable if renewable.is_empty() => Self::TooLarge,
            renewable => Self::Rewrite(renewable),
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
    fn measure_commit(viewed: &'a ViewChangesAndReads, ahead: &BTreeSet<StoreKey>) -> Self {
        let mut size = Self::default();
        for (_, key) in &viewed.heads {
            *size.bytes_by_tag.entry(hash_tag(key)).or_default() += key.len() + CONDITION_BYTES;
        }
        for (at, change) in viewed.changes.iter().filter(|(at, _)| !is_in_collections(ahead, at)) {
            let (bytes, (db, key)) = (change_size((at, change)), at);
            size.changes += 1;
            *size.bytes_by_tag.entry(hash_tag(key)).or_default() += bytes;
            if let Some(end) = key.iter().position(|byte| *byte == 0).filter(|_| key[0].is_ascii_hexdigit()) {
                *size.item_bytes.entry((*db, &key[..end])).or_default() += bytes;
            }
        }
        size
    }

    fn is_within_limits(&self) -> bool {
        self.changes <= CHANGES_MAX
            && self.bytes_by_tag.values().all(|bytes| *bytes <= TAG_BYTES_MAX)
            && self.bytes_by_tag.values().sum::<usize>() <= BYTES_MAX
    }

    /// The collections whose changes make the commit too large: the large ones, or else all under a tag that is too full.
    fn collections_to_rewrite(&self) -> BTreeSet<StoreKey> {
        let heads_where = |is_meant: &dyn Fn(&[u8], usize) -> bool| -> BTreeSet<StoreKey> {
            let meant = self.item_bytes.iter().filter(|((_, head), bytes)| is_meant(head, **bytes));
            meant.map(|((db, head), _)| (*db, head.to_vec())).collect_set()
        };
        match heads_where(&|_, bytes| bytes > REWRITTEN_BYTES_MIN) {
            large if large.is_empty() => {
                heads_where(&|head, _| self.bytes_by_tag[hash_tag(head)] > TAG_BYTES_MAX)
            }
            large => large,
        }
    }
}

/// The bytes of all changes and conditions of a view.
pub(crate) fn total_bytes(viewed: &ViewChangesAndReads) -> usize {
    let conditions = viewed.heads.iter().map(|(_, key)| key.len() + CONDITION_BYTES);
    viewed.changes.iter().map(change_size).chain(conditions).sum()
}

/// The memory of a commit's largest transaction, which is held once as operations and once encoded.
pub(crate) fn transaction_memory(viewed: &ViewChangesAndReads, ahead: &BTreeSet<StoreKey>) -> usize {
    let last: usize =
        viewed.changes.iter().filter(|(at, _)| !is_in_collections(ahead, at)).map(change_size).sum();
    2 * if ahead.is_empty() { last } else { last.max(TAG_BYTES_MAX) }
}

pub(crate) fn change_size((at, change): (&StoreKey, &PendingWrite)) -> usize {
    at.1.len() + change.value.as_ref().map_or(0, Bytes::len) + CHANGE_BYTES
}

/// Whether a key of the store is a head. Only the keys of items and markers have a zero byte.
pub(crate) fn is_head_key((_, key): &StoreKey) -> bool {
    !key.contains(&0)
}

/// Whether a key is in one of the collections with these bases.
pub(crate) fn is_in_collections(bases: &BTreeSet<StoreKey>, at: &StoreKey) -> bool {
    bases.range(..=at).next_back().is_some_and(|base| has_key_prefix(base, at))
}

fn has_key_prefix(base: &StoreKey, at: &StoreKey) -> bool {
    base.0 == at.0 && at.1.starts_with(&base.1)
}

/// The hash tag of a store key: from its first `{` to before the next `}`.
fn hash_tag(key: &[u8]) -> &[u8] {
    let rest = &key[key.iter().position(|byte| *byte == b'{').unwrap_or_default()..];
    &rest[..rest.iter().position(|byte| *byte == b'}').unwrap_or(rest.len())]
}
