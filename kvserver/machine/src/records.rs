//! A shard's system records ([`SpaceId::SYSTEM`]), hidden from clients: transactions, leases, sequences and key expiry.
//!
//! Owns their format. They are copied and moved with the shard like all its keys. The first byte of a record's key is its
//! kind.

use super::author::WriteAuthor;
use super::bounds::{KEY_BYTES_MAX, SESSION_IDLE_MIN_MS};
use bincode::{Decode, Encode};
use proto::request::LastWriterRecord;
use proto::{
    KeyMutation, LeaseId, SequenceAdvance, ShardId, ShardTransactionPart, SpaceId, TransactionId,
    TransactionStep,
};

/// Followed by the transaction id. The value is the prepare time and the prepare step.
pub(super) const PREPARED: u8 = b'p';
/// Followed by the transaction id. The value is a [`TransactionDecisionRecord`].
pub(super) const DECIDED: u8 = b'd';
/// The number of the last lease that was granted.
pub(super) const COUNTER: u8 = b'n';
/// Followed by the lease id. The value is a [`LeaseTimer`].
pub(super) const ALIVE: u8 = b'l';
/// Followed by the lease id. The value is the time at which it ended.
pub(super) const ENDED: u8 = b'e';
/// Followed by the lease id and a shard that has keys attached to it.
pub(super) const ATTACHED_SHARD: u8 = b'h';
/// Followed by the lease id, then the attached key's space and bytes.
pub(super) const ATTACHED: u8 = b'a';
/// Followed by a key's space and bytes. The value is an [`KeyExpiryRule`].
pub(super) const EXPIRY: u8 = b'k';
/// Followed by the sequence's space and prefix. The value is the last number.
pub(super) const SEQUENCE: u8 = b's';
/// Followed by a key's space and bytes. The value is a [`LastWriterRecord`].
pub(super) const LAST_CHANGE: u8 = b'w';
/// Followed by a prepared transaction's id. The value is its [`WriteAuthor`].
pub(super) const AUTHOR: u8 = b'u';
/// Followed by a tree's space and root. The value is a [`trees::TreeState`].
pub(super) const TREE_STATE: u8 = b'r';
/// Followed by a tree's space and the key of one of its timers. The value is the time at which that is due.
pub(super) const TREE_TIMER: u8 = b't';
/// Followed by the space and root of a tree that was deleted. The value is empty.
pub(super) const TREE_TOMBSTONE: u8 = b'g';
/// Followed by a tree's space and root. The value is the revision above which its next incarnation begins.
pub(super) const TREE_FLOOR: u8 = b'f';
/// The same for all trees of the shard, also future ones.
pub(super) const ALL_TREES_FLOOR: u8 = b'o';
/// Followed by a tree's space and the key of the timer that removes the record. Only the tree reads the value.
pub(super) const TREE_SCRATCH: u8 = b'x';
/// Present once a key in a user's space has been deleted; see [`first_version`](super::first_version). The value is empty.
pub(super) const USER_DELETION: u8 = b'v';
/// Only in the chunks of continuous backups, never in a shard. The value lists each space with its keys and bytes.
pub(super) const COPIED_USAGE: u8 = b'z';

/// The kinds of records that are freed together with their space, in the order of freeing, which all replicas must share.
pub(super) const FREED_WITH_SPACE: [u8; 8] =
    [EXPIRY, SEQUENCE, LAST_CHANGE, TREE_STATE, TREE_TIMER, TREE_TOMBSTONE, TREE_FLOOR, TREE_SCRATCH];

/// How long a coordinator has to finish a transaction before its shards' leaders do. Not part of the format.
const COORDINATOR_GRACE_MS: u64 = 1_000;

/// The extra time to prepare a bulk transaction, whose parts go through the log one by one.
pub const BULK_PREPARE_MS: u64 = 5_000;

/// The bits that are set in a bulk transaction's id. Not part of the format: a leader that does not know them aborts the
/// transaction sooner, and its coordinator retries.
pub const BULK_ID_BITS: u128 = u128::MAX << 96;

/// The deciding shard's record of a transaction.
#[derive(Debug, Encode, Decode)]
pub(super) struct TransactionDecisionRecord {
    pub(super) since_ms: u64,
    pub(super) committed: bool,
    /// The other shards that took part.
    pub(super) others: Vec<ShardId>,
}

/// A lease's TTL and expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct LeaseTimer {
    pub(super) ttl_ms: u64,
    pub(super) expires_ms: u64,
}

/// The lease or deadline with which a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum KeyExpiryRule {
    Lease(LeaseId),
    Until(u64),
}

/// An expiration that a shard applies on its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DueExpiration {
    /// A lease ends.
    Lease(LeaseId),
    /// A key expires.
    Key(SpaceId, Box<[u8]>),
    /// An aborted transaction's record is deleted, because no step of it can still arrive.
    AbortedTransaction(TransactionId),
    /// A tree ends a lease, or compacts or purges its history.
    TreeTimer(SpaceId, Box<[u8]>),
}

/// Cross-shard work that the shard's leader performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CrossShardWork {
    /// A transaction has prepared.
    Prepared(TransactionId),
    /// A transaction has committed, and the other shards must be notified.
    Committed(TransactionId),
    /// A lease has ended, and other shards have keys attached to it.
    Ended(LeaseId),
}

/// The action that a record schedules.
#[derive(Debug)]
pub(super) enum ScheduledAction {
    Due(DueExpiration),
    Open(CrossShardWork),
}

pub(super) fn transaction_record_key(kind: u8, transaction: TransactionId) -> [u8; 17] {
    let mut key = [kind; 17];
    key[1..].copy_from_slice(&transaction.0.to_le_bytes());
    key
}

pub(super) fn parse_transaction_id(key: &[u8]) -> Option<TransactionId> {
    let id = key.get(1..)?.try_into().ok()?;
    Some(TransactionId(u128::from_le_bytes(id)))
}

pub(super) fn encode_prepared_record(since_ms: u64, step: &[u8]) -> Vec<u8> {
    [&since_ms.to_be_bytes(), step].concat()
}

/// Decodes the step of a prepared transaction's record; `None` for other records.
pub(super) fn decode_prepared_step<'a>(key: &[u8], record: &'a [u8]) -> Option<TransactionStep<'a>> {
    if key.first() == Some(&PREPARED) { proto::decode(record.get(8..)?).ok() } else { None }
}

/// Decodes only the part of that step.
pub(super) fn decode_prepared_part<'a>(key: &[u8], record: &'a [u8]) -> Option<ShardTransactionPart<'a>> {
    match decode_prepared_step(key, record)? {
        TransactionStep::Prepare { part, .. }
        | TransactionStep::Commit { part, .. }
        | TransactionStep::CommitTogether { part, .. } => Some(part),
    }
}

pub(super) fn lease_record_key(kind: u8, lease: LeaseId) -> Vec<u8> {
    [&[kind][..], &lease.0.to_be_bytes()].concat()
}

pub(super) fn encode_space_key((space, key): (SpaceId, &[u8])) -> Vec<u8> {
    [&space.0.to_be_bytes(), key].concat()
}

/// The key prefix of one kind of record for the keys of a space.
pub(super) fn space_record_prefix(kind: u8, space: SpaceId) -> Vec<u8> {
    space_record_key(kind, space, b"")
}

/// The key of one kind of record for a key of a space.
pub(super) fn space_record_key(kind: u8, space: SpaceId, key: &[u8]) -> Vec<u8> {
    [&[kind][..], &space.0.to_be_bytes(), key].concat()
}

/// The key, in [`SpaceId::SYSTEM`], of the record of a key's last change.
pub fn last_change_key(space: SpaceId, key: &[u8]) -> Vec<u8> {
    space_record_key(LAST_CHANGE, space, key)
}

/// The key of a sequence's last number.
pub(super) fn sequence_counter_key(tally: &SequenceAdvance<'_>) -> Vec<u8> {
    space_record_key(SEQUENCE, tally.space, tally.prefix)
}

/// The key that transactions lock to rely on a lease.
pub(super) fn lease_lock_key(lease: LeaseId) -> (SpaceId, Vec<u8>) {
    (SpaceId::SYSTEM, lease_record_key(ALIVE, lease))
}

pub(super) fn parse_be_u64(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|number| u64::from_be_bytes(*number))
}

pub(super) fn parse_space_key(bytes: &[u8]) -> Option<(SpaceId, &[u8])> {
    let (space, key) = bytes.split_first_chunk()?;
    Some((SpaceId(u32::from_be_bytes(*space)), key))
}

/// The space that a record refers to, if the record must be freed together with that space.
pub(super) fn space_freeing_record(key: &[u8]) -> Option<SpaceId> {
    match key.split_first()? {
        (kind, place) if FREED_WITH_SPACE.contains(kind) => parse_space_key(place).map(|(space, _)| space),
        _ => None,
    }
}

/// The action that a record schedules, and its time.
pub(super) fn scheduled_action(key: &[u8], record: &[u8]) -> Option<(u64, ScheduledAction)> {
    let (kind, rest) = key.split_first()?;
    let lease = || parse_be_u64(rest).map(LeaseId);
    Some(match *kind {
        PREPARED => {
            let (since_ms, transaction) = (parse_be_u64(record)?, parse_transaction_id(key)?);
            let extra_ms = if transaction.0 & BULK_ID_BITS == BULK_ID_BITS { BULK_PREPARE_MS } else { 0 };
            (
                since_ms.saturating_add(COORDINATOR_GRACE_MS + extra_ms),
                ScheduledAction::Open(CrossShardWork::Prepared(transaction)),
            )
        }
        DECIDED => match proto::decode(record).ok()? {
            TransactionDecisionRecord { since_ms, committed: true, .. } => (
                since_ms.saturating_add(COORDINATOR_GRACE_MS),
                ScheduledAction::Open(CrossShardWork::Committed(parse_transaction_id(key)?)),
            ),
            TransactionDecisionRecord { since_ms, .. } => {
                let until_ms = since_ms.saturating_add(SESSION_IDLE_MIN_MS);
                (
                    until_ms,
                    ScheduledAction::Due(DueExpiration::AbortedTransaction(parse_transaction_id(key)?)),
                )
            }
        },
        ALIVE => (
            proto::decode::<LeaseTimer>(record).ok()?.expires_ms,
            ScheduledAction::Due(DueExpiration::Lease(lease()?)),
        ),
        TREE_TIMER => {
            let (space, key) = parse_space_key(rest)?;
            (parse_be_u64(record)?, ScheduledAction::Due(DueExpiration::TreeTimer(space, key.into())))
        }
        ENDED => (parse_be_u64(record)?, ScheduledAction::Open(CrossShardWork::Ended(lease()?))),
        EXPIRY => match proto::decode(record).ok()? {
            KeyExpiryRule::Until(until_ms) => {
                let (space, key) = parse_space_key(rest)?;
                (until_ms, ScheduledAction::Due(DueExpiration::Key(space, key.into())))
            }
            KeyExpiryRule::Lease(_) => return None,
        },
        _ => return None,
    })
}

/// Converts a record's times from a group whose clock is at `there_ms` to this one, preserving age and remaining time.
/// `None` if the record has no time.
pub(super) fn rebase_record_time(key: &[u8], record: &[u8], there_ms: u64, here_ms: u64) -> Option<Vec<u8>> {
    let here = |at_ms: u64| match at_ms.checked_sub(there_ms) {
        Some(later) => here_ms.saturating_add(later),
        None => here_ms.saturating_sub(there_ms - at_ms),
    };
    Some(match *key.first()? {
        PREPARED | ENDED | TREE_TIMER => {
            encode_prepared_record(here(parse_be_u64(record)?), record.get(8..)?)
        }
        DECIDED => {
            let decision: TransactionDecisionRecord = proto::decode(record).ok()?;
            proto::encode(&TransactionDecisionRecord { since_ms: here(decision.since_ms), ..decision })
        }
        ALIVE => {
            let term: LeaseTimer = proto::decode(record).ok()?;
            proto::encode(&LeaseTimer { expires_ms: here(term.expires_ms), ..term })
        }
        EXPIRY => match proto::decode(record).ok()? {
            KeyExpiryRule::Until(until_ms) => proto::encode(&KeyExpiryRule::Until(here(until_ms))),
            KeyExpiryRule::Lease(_) => return None,
        },
        _ => return None,
    })
}

/// Rejects a system record that no machine can have written.
pub(super) fn validate_system_record(key: &[u8], record: &[u8]) -> Result<(), String> {
    if is_valid_record(key, record) { Ok(()) } else { Err("a record of the shard's own is none".into()) }
}

fn is_valid_record(key: &[u8], record: &[u8]) -> bool {
    let Some((kind, rest)) = key.split_first() else { return false };
    match *kind {
        PREPARED => match decode_prepared_step(key, record) {
            Some(TransactionStep::Prepare { part, .. }) => {
                rest.len() == 16 && part.effects.iter().all(is_valid_effect)
            }
            _ => false,
        },
        DECIDED => rest.len() == 16 && proto::decode::<TransactionDecisionRecord>(record).is_ok(),
        COUNTER | ALL_TREES_FLOOR => rest.is_empty() && record.len() == 8,
        USER_DELETION => rest.is_empty() && record.is_empty(),
        ALIVE => rest.len() == 8 && proto::decode::<LeaseTimer>(record).is_ok(),
        ENDED => rest.len() == 8 && record.len() == 8,
        ATTACHED_SHARD => rest.len() == 12 && record.is_empty(),
        ATTACHED => record.is_empty() && rest.get(8..).is_some_and(is_user_space_key),
        EXPIRY => proto::decode::<KeyExpiryRule>(record).is_ok() && is_user_space_key(rest),
        TREE_STATE => trees::TreeState::decode(record).is_some() && is_user_space_key(rest),
        TREE_SCRATCH => is_user_space_key(rest),
        TREE_TOMBSTONE => record.is_empty() && is_user_space_key(rest),
        SEQUENCE | TREE_TIMER | TREE_FLOOR => record.len() == 8 && is_user_space_key(rest),
        LAST_CHANGE => proto::decode::<LastWriterRecord>(record).is_ok() && is_user_space_key(rest),
        AUTHOR => rest.len() == 16 && proto::decode::<WriteAuthor>(record).is_ok(),
        _ => false,
    }
}

fn is_valid_effect(effect: &KeyMutation<'_>) -> bool {
    effect.space != SpaceId::SYSTEM && effect.key.len() <= KEY_BYTES_MAX
}

/// Whether the bytes encode a user key with its space.
fn is_user_space_key(bytes: &[u8]) -> bool {
    parse_space_key(bytes).is_some_and(|(space, _)| space != SpaceId::SYSTEM)
}
