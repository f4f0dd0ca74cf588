//! Keeps the record of each key's last change, in the same command that changes the key.
//!
//! A write with a [`WriteAuthor`] replaces the record, and every other change removes it. A rejected or deduplicated write
//! changes no key and so no record. The records are system keys of the shard, so snapshots and moves include them.

use super::author::WriteAuthor;
use super::bounds::DELETIONS_AUDITED_MAX;
use super::copy::CopyTracker;
use super::outcome::WriteOutcome;
use super::records::{AUTHOR, last_change_key, transaction_record_key};
use super::shard::Shard;
use super::system_writes::set_system_record;
use proto::request::LastWriterRecord;
use proto::{ShardId, SpaceId, TransactionId};

/// Updates the record of a key that has just changed with `outcome`.
pub(super) fn update_audit_record(
    id: ShardId,
    shard: &mut Shard,
    (space, key): (SpaceId, &[u8]),
    outcome: WriteOutcome,
    copies: &mut CopyTracker,
) {
    let Some(author) = shard.author.as_ref().filter(|author| author.spaces.contains(&space)) else {
        if shard.derived.has_last_changes(space) {
            let record_key = last_change_key(space, key);
            if shard.system_record(&record_key).is_some() {
                set_system_record(id, shard, &record_key, None, copies);
            }
        }
        return;
    };
    let change = LastWriterRecord {
        token: author.token.clone(),
        at_ms: author.at_ms,
        version: outcome.written_version(),
        revision: shard.events.shard_revision(),
    };
    set_system_record(id, shard, &last_change_key(space, key), Some(&proto::encode(&change)), copies);
    if let Some(oldest) = shard.derived.oldest_excess_deletion(DELETIONS_AUDITED_MAX) {
        set_system_record(id, shard, &oldest, None, copies);
    }
}

/// Stores the author of a transaction that has prepared: the command that finishes it has none.
pub(super) fn store_prepared_transaction_author(
    id: ShardId,
    shard: &mut Shard,
    transaction: TransactionId,
    copies: &mut CopyTracker,
) {
    if let Some(author) = shard.author.as_ref().map(proto::encode) {
        set_system_record(id, shard, &transaction_record_key(AUTHOR, transaction), Some(&author), copies);
    }
}

/// Removes and returns what [`store_prepared_transaction_author`] stored.
pub(super) fn take_stored_author(
    id: ShardId,
    shard: &mut Shard,
    transaction: TransactionId,
    copies: &mut CopyTracker,
) -> Option<Box<WriteAuthor>> {
    let key = transaction_record_key(AUTHOR, transaction);
    let author = proto::decode(shard.system_record(&key)?)
        .expect("a shard's own records are checked when they are loaded");
    set_system_record(id, shard, &key, None, copies);
    Some(Box::new(author))
}
