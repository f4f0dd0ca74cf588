//! The eviction order of sessions, longest idle first. Named sessions are ordered separately, because each kind must be able
//! to evict its own.
//!
//! Owns no sessions: everything here is an index that is updated as they change.

use proto::{ClientSessionId, ShardId};
use std::collections::BTreeSet;

/// One for the sessions of named requests ([`ClientSessionId::is_named`]), one for all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PerSessionKind<T> {
    pub(super) named: T,
    pub(super) others: T,
}

/// Ordered by the second of last activity, longest idle first.
pub(super) type IdleOrder<T> = BTreeSet<(u64, T)>;

/// A shard's sessions, each once.
pub(super) type IdleSessions = PerSessionKind<IdleOrder<ClientSessionId>>;

/// The second of last activity of the longest-idle session of each kind.
pub(super) type OldestActivity = PerSessionKind<Option<u64>>;

/// The shards with an evictable session, ordered by their longest-idle one. Each shard orders its own sessions, so adding or
/// removing a shard does not depend on their number.
pub(super) type ShardIdleIndex = PerSessionKind<IdleOrder<ShardId>>;

impl IdleSessions {
    /// The order that holds the session of `client`.
    pub(super) fn idle_order_for_client(
        &mut self,
        client: ClientSessionId,
    ) -> &mut IdleOrder<ClientSessionId> {
        if client.is_named() { &mut self.named } else { &mut self.others }
    }

    pub(super) fn oldest_activity(&self) -> OldestActivity {
        let first = |order: &IdleOrder<ClientSessionId>| order.first().map(|(active_s, _)| *active_s);
        OldestActivity { named: first(&self.named), others: first(&self.others) }
    }
}

impl ShardIdleIndex {
    /// The second of last activity of the longest-idle session.
    pub(super) fn oldest_activity_s(&self) -> Option<u64> {
        let first = |order: &IdleOrder<ShardId>| order.first().map(|(active_s, _)| *active_s);
        first(&self.named).into_iter().chain(first(&self.others)).min()
    }

    /// Updates the idle times of shard `id` from `before` to `now`.
    pub(super) fn update_idle_times(&mut self, id: ShardId, before: OldestActivity, now: OldestActivity) {
        update_idle_order(&mut self.named, id, before.named, now.named);
        update_idle_order(&mut self.others, id, before.others, now.others);
    }
}

fn update_idle_order(order: &mut IdleOrder<ShardId>, id: ShardId, before: Option<u64>, now: Option<u64>) {
    if now != before {
        if let Some(before) = before {
            order.remove(&(before, id));
        }
        order.extend(now.map(|now| (now, id)));
    }
}
