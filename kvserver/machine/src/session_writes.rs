//! Replaces the outcomes that a shard's sessions hold, and marks the changes in the running copies.

use super::copy::{CopyPositionInShard, CopyTracker};
use super::outcome::WriteOutcome;
use super::shard::Shard;
use proto::{SessionStamp, ShardId};

/// Makes the retries of all named requests that the shard has answered fail, because a restore may take their effects back.
///
/// A session does not say what its request wrote. So none can be removed, which would execute a write twice that the restore has left
/// alone, and none can be kept. The limit on named sessions bounds the work. Other sessions need nothing: a client retries their
/// requests only within one call, which then overlaps the restore, and so may count as coming before it.
pub(super) fn void_named_receipts(id: ShardId, shard: &mut Shard, copies: &mut CopyTracker) {
    let mut answered = Vec::new();
    for &(_, client) in &shard.idle.named {
        let session = &shard.sessions[&client];
        let sequence = session.lowest_open_sequence();
        if session.cached_outcome(sequence).is_some_and(|outcome| outcome != WriteOutcome::Voided) {
            answered.push(SessionStamp { client, sequence, lowest_open: sequence });
        }
    }
    for stamp in &answered {
        replace_shard_outcome(id, shard, stamp, Some(WriteOutcome::Voided), &[], copies);
    }
}

/// Sets or removes the outcome of `stamp`, whose session must exist.
pub(super) fn replace_shard_outcome(
    id: ShardId,
    shard: &mut Shard,
    stamp: &SessionStamp,
    outcome: Option<WriteOutcome>,
    body: &[u8],
    copies: &mut CopyTracker,
) {
    shard.hash_changing_session(stamp.client);
    let session = shard.sessions.get_mut(&stamp.client).expect("an active session is not evicted");
    shard.usage.answers -= session.cached_reply_count();
    shard.receipt_bytes -= session.receipt_bytes();
    session.replace_outcome(stamp.sequence, outcome, body);
    shard.usage.answers += session.cached_reply_count();
    shard.receipt_bytes += session.receipt_bytes();
    copies.record_change(id, &CopyPositionInShard::Session(stamp.client), true, true);
}
