//! What is asked of a space at the replica that answers it: the group must have heard of the space, and the space must
//! have room for more.
//!
//! A space may be used as soon as it was created, through any node: a write waits here until the group has been told of
//! it, as one to a shard on its way waits for the shard.

use super::{ARRIVAL_WAIT, Router, by_refusal, rest_of};
use crate::machine::{KvMachine, SpaceUsage};
use crate::replica::Replica;
use crate::request::{RequestOptions, Routed};
use crate::routing::spaces::{Patience, SpaceRules};
use proto::{ClusterMap, Code, Error, Item, Operation, ShardState, SpaceId, SpaceLimits, SpaceStanding};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often a node asks how much limited spaces hold.
const USAGE_PACE: Duration = Duration::from_secs(1);

impl Router {
    /// Asks all groups' leaders how much spaces hold, on whichever nodes.
    pub(crate) async fn refresh_spaces(&self, map: &ClusterMap) {
        self.spaces.refresh(&self.host, &self.replicas, map, Patience::Full).await;
    }

    /// Refuses reads of a space in which they may not be.
    pub(crate) fn permit_read(&self, space: SpaceId) -> Result<(), Error> {
        self.rules(space)?.map_or(Ok(()), |rules| rules.admit(&Operation::Get { key: b"" }))
    }

    /// Keeps that up to date where any space is limited; runs until it is dropped.
    pub(crate) async fn follow_spaces(self: Arc<Self>) {
        loop {
            if let (true, Ok(map)) = (self.spaces.are_limited(), self.routes.map()) {
                self.refresh_spaces(&map).await;
            }
            sleep(USAGE_PACE).await;
        }
    }

    /// Answers items that all concern one space at a replica of this node.
    pub(super) async fn in_space(
        &self,
        map: &ClusterMap,
        replica: &Replica,
        items: &[&Item<'_>],
        terms: RequestOptions<'_>,
    ) -> Routed {
        let is_read = items.iter().all(|item| item.operation.is_read());
        let rules = match self.spaces.rules(terms.space) {
            Ok(rules) if is_read || heard_of(replica, terms).await => rules,
            Ok(_) => {
                let why = format!("{} has not heard of {} yet", replica.group.id(), terms.space);
                return Routed::refused(items, |_| Error::new(Code::Unavailable, why.clone()));
            }
            Err(error) => return Routed::refused(items, |_| error.clone()),
        };
        // Judged once more: the node that was asked may know an older map.
        let refusals = match rules.limits != SpaceLimits::default()
            && items.iter().any(|item| item.operation.adds_data())
        {
            true => {
                let elsewhere = self.held_elsewhere(map, replica, rules, terms.space).await;
                let judge = |machine: &KvMachine| {
                    refusals(machine, items, self.shards, terms.space, rules, elsewhere)
                };
                replica.group.read_stale(judge)
            }
            false => items.iter().map(|item| rules.admit(&item.operation).err()).collect(),
        };
        if refusals.iter().all(Option::is_none) {
            return self.by_shard(map, replica, items, terms).await;
        }
        let rest = rest_of(items, &refusals);
        let routed = self.by_shard(map, replica, &rest, terms).await;
        by_refusal(refusals, routed)
    }

    /// How much a space holds in all groups but a replica's own, by figures that are fresh where it has little room left.
    async fn held_elsewhere(
        &self,
        map: &ClusterMap,
        replica: &Replica,
        rules: SpaceRules,
        space: SpaceId,
    ) -> SpaceUsage {
        let own = replica.group.id();
        let mut held = replica.group.read_stale(|machine| machine.usage_in(space));
        held += self.spaces.held_beside(own, space);
        if rules.has_little_room(held) {
            self.spaces.refresh(&self.host, &self.replicas, map, Patience::NoneForTheSilent).await;
        }
        self.spaces.held_beside(own, space)
    }
}

/// Why items are refused: they would have their space hold more than it may, or may not be done there. A value that grows is judged by what it is
/// now: appends on their way may take it further. A write that was carried out before adds nothing when it is sent again,
/// and one to a shard that is not served here is judged where it is.
fn refusals(
    machine: &KvMachine,
    items: &[&Item<'_>],
    shards: u32,
    space: SpaceId,
    rules: SpaceRules,
    elsewhere: SpaceUsage,
) -> Vec<Option<Error>> {
    let mut held = machine.usage_in(space);
    held += elsewhere;
    let mut judge = |item: &Item<'_>| -> Result<(), Error> {
        rules.admit(&item.operation)?;
        let (key, value, grows) = match item.operation {
            Operation::Put { key, value, .. } => (key, value, false),
            Operation::Append { key, value, .. } => (key, value, true),
            _ => return Ok(()),
        };
        let shard = proto::shard_of(key, shards);
        let is_served = matches!(machine.lifecycle(shard), ShardState::Serving { .. });
        if !is_served || item.stamp.is_some_and(|stamp| machine.has_answered(shard, &stamp)) {
            return Ok(());
        }
        let present = machine.get_in(shard, space, key).map(|record| record.value.len());
        let length = value.len() + present.filter(|_| grows).unwrap_or_default();
        rules.fits(length)?;
        let (before, after) = (present.map_or(0, |length| key.len() + length), key.len() + length);
        let adds =
            SpaceUsage { keys: u64::from(present.is_none()), bytes: after.saturating_sub(before) as u64 };
        rules.has_room(held, adds)?;
        held += adds;
        Ok(())
    };
    items.iter().map(|item| judge(item).err()).collect()
}

/// Waits for a while until a replica's group has been told of a space; whether it was. One that was dropped is known, and
/// refused by the machine.
async fn heard_of(replica: &Replica, terms: RequestOptions<'_>) -> bool {
    let until = terms.deadline.min(Instant::now() + ARRIVAL_WAIT);
    replica
        .wait_until(until, |machine| machine.spaces().standing(terms.space) != SpaceStanding::Unheard)
        .await
}
