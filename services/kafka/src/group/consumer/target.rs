//! The group's topics, and the target assignment that follows from them and the subscriptions.

use super::ConsumerGroup;
use crate::group::assignor::{SubscribedTopic, assign_ranges, assign_uniformly};
use crate::group::record::{Assignor, GROUP_BYTES_MAX, MemberStatus, TopicSnapshot};
use crate::group::subscription::add_topics;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use std::collections::{BTreeMap, BTreeSet};

impl ConsumerGroup {
    pub(in crate::group) fn topics(&self) -> &TopicSnapshot {
        &self.topics
    }

    /// Whether a reply of this round depends on topics that the group may not know.
    pub(in crate::group) fn needs_topics(&self) -> bool {
        let mut senders = self.pending.iter().filter_map(|request| self.members.get(&request.member_id));
        !self.new_subscribers.is_empty()
            || senders.any(|member| member.state.status == MemberStatus::Migrating)
    }

    pub(in crate::group) fn patterns(&self) -> BTreeSet<&String> {
        self.members().filter_map(|(profile, _)| profile.subscription.pattern.as_ref()).collect_set()
    }

    /// The topics that members name, match according to `matches`, or hold partitions of.
    pub(in crate::group) fn used_topics(
        &self,
        matches: &BTreeMap<String, BTreeSet<String>>,
    ) -> BTreeSet<String> {
        let held = self.members().flat_map(|(_, state)| state.assigned.iter().chain(&state.revoking));
        let held = held.map(|partition| partition.topic_id).collect_set();
        let held =
            self.topics.by_name.iter().filter(|(_, topic)| held.contains(&topic.id)).map(|(name, _)| name);
        let named = self.members().flat_map(|(profile, _)| &profile.subscription.names);
        let matched = self.patterns().into_iter().filter_map(|pattern| matches.get(pattern)).flatten();
        named.chain(matched).chain(held).cloned().collect_set()
    }

    pub(in crate::group) fn has_room_for(&self, topics: &TopicSnapshot) -> bool {
        self.members_stored_bytes() + topics.stored_bytes() <= GROUP_BYTES_MAX
    }

    /// Takes only what was deleted or replaced from `topics`, which are more than the group can store or pay for.
    pub(in crate::group) fn set_topics_without_growth(&mut self, mut topics: TopicSnapshot) {
        self.refuse_wider_subscribers(&topics);
        topics.by_name.retain(|name, topic| {
            let Some(known) = self.topics.by_name.get(name) else { return false };
            topic.partitions = topic.partitions.min(known.partitions);
            true
        });
        topics.matches.retain(|pattern, names| {
            let Some(known) = self.topics.matches.get(pattern) else { return false };
            names.retain(|name| known.contains(name));
            true
        });
        self.set_topics(topics, false);
    }

    /// Removes this round's subscribers that add a pattern or one of `topics` to the group. A restarted member adds neither.
    /// An empty group no longer knows what its members subscribed to, so it admits those that continue with one of its topics.
    fn refuse_wider_subscribers(&mut self, topics: &TopicSnapshot) {
        let mut names = self.topics.by_name.keys().collect_set();
        let mut patterns = self.topics.matches.keys().collect_set();
        let (new, established): (Vec<_>, Vec<_>) =
            self.members.iter().partition(|(id, _)| self.new_subscribers.contains(*id));
        let was_empty = established.is_empty();
        for (_, member) in established {
            names.extend(&member.profile.subscription.names);
            patterns.extend(&member.profile.subscription.pattern);
        }
        let wider = new.into_iter().filter(|(_, member)| {
            let subscription = &member.profile.subscription;
            if was_empty
                && self.topics.subscribed(subscription).any(|name| self.topics.by_name.contains_key(name))
            {
                return false;
            }
            subscription.pattern.as_ref().is_some_and(|pattern| !patterns.contains(pattern))
                || subscription
                    .names
                    .iter()
                    .any(|name| topics.by_name.contains_key(name) && !names.contains(name))
        });
        let refused = wider.map(|(id, _)| id.clone()).collect_set();
        self.members.retain(|id, _| !refused.contains(id));
    }

    /// Takes those of the [used topics](Self::used_topics) that exist. `is_complete` says that all could be read.
    pub(in crate::group) fn set_topics(&mut self, topics: TopicSnapshot, is_complete: bool) {
        self.has_current_topics = is_complete;
        if topics == self.topics {
            return;
        }
        // Nobody waits for the partitions of a deleted topic, and a member that never learned its name would not confirm.
        let (existing, mut affected) = (topics.names_by_id(), Vec::new());
        for (id, member) in &mut self.members {
            let count = member.state.assigned.len();
            member.state.assigned.retain(|partition| existing.contains_key(&partition.topic_id));
            member.state.revoking.retain(|partition| existing.contains_key(&partition.topic_id));
            member.rebalance_deadline_ms.take_if(|_| member.state.revoking.is_empty());
            affected.extend((member.state.assigned.len() < count).then(|| id.clone()));
        }
        for member_id in affected {
            self.raise_epoch(&member_id);
        }
        self.topics = topics;
        self.is_target_stale = true;
    }

    pub(super) fn compute_target(&mut self) {
        self.drop_unused_topics();
        let assignor = self.elect_assignor();
        // A static member keeps its position when it restarts.
        let mut members: Vec<_> = self.members.values_mut().collect();
        members.sort_indirect_by(|left, right| {
            left.profile.client.instance_id.cmp(&right.profile.client.instance_id)
        });
        let mut subscribers = BTreeMap::<_, Vec<_>>::new();
        for (position, member) in members.iter().enumerate() {
            for name in self.topics.subscribed(&member.profile.subscription) {
                subscribers.entry(name).or_default().push(position);
            }
        }
        let topics = subscribers.into_iter().filter_map(|(name, mut subscribers)| {
            subscribers.dedup();
            Some(SubscribedTopic { topic: *self.topics.by_name.get(name)?, subscribers })
        });
        let topics: Vec<_> = topics.collect();
        let previous: Vec<_> = members.iter().map(|member| &member.state.target).collect();
        let targets = match assignor {
            Assignor::Uniform => assign_uniformly(&topics, &previous),
            Assignor::Range => assign_ranges(&topics, members.len()),
        };
        for (member, target) in members.into_iter().zip(targets) {
            if member.state.status == MemberStatus::Departed {
                member.state.assigned = &member.state.assigned & &target;
            }
            member.state.target = target;
        }
        self.summary.protocol = Some(assignor.name().to_owned());
        self.summary.generation += 1;
        self.effects.must_store = true;
    }

    /// An empty group keeps its topics. If they have outgrown it, its next member gets the partitions that the last one had.
    fn drop_unused_topics(&mut self) {
        if self.members.is_empty() {
            return;
        }
        let patterns = self.patterns().into_iter().cloned().collect_set();
        self.topics.matches.retain(|pattern, _| patterns.contains(pattern));
        let used = self.used_topics(&self.topics.matches);
        self.topics.by_name.retain(|name, _| used.contains(name));
        // A group without topics would be open to every token.
        if !used.is_empty() {
            self.summary.topics.clear();
            add_topics(&mut self.summary.topics, used);
        }
    }

    fn elect_assignor(&self) -> Assignor {
        let votes = |assignor| {
            self.members().filter(|(profile, _)| profile.subscription.assignor == Some(assignor)).count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }
}
