//! Keeps the record of each key's last change, in the same command that changes the key.
//!
//! A write with an [`Author`] replaces the record, and every other change removes it. A rejected or deduplicated write
//! changes no key and so no record. The records are system keys of the shard, so snapshots and moves include them.

use super::author::Author;
use super::bookkeeping::keep;
use super::bounds::DELETIONS_AUDITED_MAX;
use super::copy::Copies;
use super::outcome::Outcome;
use super::records::{AUTHOR, last_change_key, record_key};
use super::shard::Shard;
use proto::request::LastChange;
use proto::{ShardId, SpaceId, TransactionId};

/// Updates the record of a key that has just changed with `outcome`.
pub(super) fn record_change(
    id: ShardId,
    shard: &mut Shard,
    (space, key): (SpaceId, &[u8]),
    outcome: Outcome,
    copies: &mut Copies,
) {
    let Some(author) = shard.author.as_ref().filter(|author| author.spaces.contains(&space)) else {
        if shard.derived.has_last_changes(space) {
            let record_key = last_change_key(space, key);
            if shard.own(&record_key).is_some() {
                keep(id, shard, &record_key, None, copies);
            }
        }
        return;
    };
    let version = if let Outcome::Written { version, .. } = outcome { Some(version) } else { None };
    let change = LastChange {
        token: author.token.clone(),
        at_ms: author.at_ms,
        version,
        revision: shard.events.revision(),
    };
    keep(id, shard, &last_change_key(space, key), Some(&proto::encode(&change)), copies);
    if let Some(oldest) = shard.derived.deletion_beyond(DELETIONS_AUDITED_MAX) {
        keep(id, shard, &oldest, None, copies);
    }
}

/// Stores the author of a transaction that has prepared: the command that finishes it has none.
pub(super) fn store_author(id: ShardId, shard: &mut Shard, transaction: TransactionId, copies: &mut Copies) {
    if let Some(author) = shard.author.as_ref().map(proto::encode) {
        keep(id, shard, &record_key(AUTHOR, transaction), Some(&author), copies);
    }
}

/// Removes and returns what [`store_author`] stored.
pub(super) fn take_author(
    id: ShardId,
    shard: &mut Shard,
    transaction: TransactionId,
    copies: &mut Copies,
) -> Option<Box<Author>> {
    let key = record_key(AUTHOR, transaction);
    let author =
        proto::decode(shard.own(&key)?).expect("a shard's own records are checked when they are loaded");
    keep(id, shard, &key, None, copies);
    Some(Box::new(author))
}
