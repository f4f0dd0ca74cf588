//! The current health of every instance, and its history over the last hour, in one node's memory.
//!
//! The history is not stored in the registry's space: every write there wakes all caches and Consul's blocking queries.

use crate::timeline::{HealthTimeline, MinuteHealth};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_registry_engine::HealthStatus;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory for instances that are no longer registered, which is enforced once a minute.
const DEPARTED_BYTES_MAX: usize = 4 << 20;

/// About what an instance takes beside its names.
const ENTRY_BYTES: usize = 256;

pub(crate) type SharedHealthHistory = Arc<Mutex<HealthHistory>>;

/// Health over an hour. A timeline has one letter per minute, the oldest first: the worst of `p` (passing), `w` (warning) and
/// `c` (critical); `-` if not registered; `?` if unknown.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HealthHistory {
    /// The last minute of the timelines, in minutes since 1970.
    pub(crate) minute: u64,
    /// The timeline of every name that is not listed.
    #[schemars(with = "String")]
    unlisted: HealthTimeline,
    pub(crate) services: BTreeMap<String, ServiceHistory>,
    /// Whether changes belong to `minute`.
    #[serde(skip)]
    is_recording: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ServiceHistory {
    /// The worst of its instances.
    #[schemars(with = "String")]
    pub(crate) timeline: HealthTimeline,
    pub(crate) instances: BTreeMap<String, InstanceHistory>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct InstanceHistory {
    #[schemars(with = "String")]
    pub(crate) timeline: HealthTimeline,
    /// The current health; `None` if it is not registered.
    #[serde(skip)]
    pub(crate) health: Option<HealthStatus>,
}

impl ServiceHistory {
    /// The number of instances that have this health now.
    pub(crate) fn count(&self, health: HealthStatus) -> usize {
        self.instances.values().filter(|instance| instance.health == Some(health)).count()
    }

    fn instance_entry(&mut self, name: String, timeline: HealthTimeline) -> &mut InstanceHistory {
        self.instances.entry(name).or_insert(InstanceHistory { timeline, health: None })
    }
}

impl HealthHistory {
    /// Sets the current health of a registered instance.
    pub(crate) fn set_health(&mut self, service: String, instance: String, health: HealthStatus) {
        let observed =
            if self.is_recording { MinuteHealth::Registered(health) } else { MinuteHealth::Unknown };
        let (unlisted, service) = (self.unlisted, self.service_entry(service));
        service.timeline.record(observed);
        let instance = service.instance_entry(instance, unlisted);
        instance.timeline.record(observed);
        instance.health = Some(health);
    }

    pub(crate) fn set_unregistered(&mut self, service: &str, instance: &str) {
        if let Some(instance) =
            self.services.get_mut(service).and_then(|known| known.instances.get_mut(instance))
        {
            instance.health = None;
        }
    }

    pub(crate) fn set_all_unregistered(&mut self) {
        let instances = self.services.values_mut().flat_map(|service| service.instances.values_mut());
        instances.for_each(|instance| instance.health = None);
    }

    /// Records the current health, and from now on each change, in `minute`.
    pub(crate) fn begin_minute(&mut self, minute: u64) {
        self.shift_to(minute);
        self.for_each_timeline(|timeline| timeline.record(MinuteHealth::Unregistered));
        for service in self.services.values_mut() {
            for instance in service.instances.values_mut() {
                instance.timeline.record(instance.health.into());
                service.timeline.record(instance.health.into());
            }
        }
        self.is_recording = true;
        self.drop_departed();
    }

    /// Records nothing until the next [`begin_minute`](Self::begin_minute).
    pub(crate) fn stop_recording(&mut self) {
        self.is_recording = false;
    }

    /// Adds what another node has recorded.
    pub(crate) fn merge(&mut self, mut other: Self) {
        other.shift_to(self.minute);
        // A listed timeline may know less than `unlisted`, so each of ours merges with exactly one of theirs.
        for (name, service) in &self.services {
            let (unlisted, theirs) = (other.unlisted, other.service_entry(name.clone()));
            for instance in service.instances.keys() {
                theirs.instance_entry(instance.clone(), unlisted);
            }
        }
        for (name, theirs) in other.services {
            let (unlisted, service) = (self.unlisted, self.service_entry(name));
            service.timeline.merge(theirs.timeline);
            for (name, instance) in theirs.instances {
                service.instance_entry(name, unlisted).timeline.merge(instance.timeline);
            }
        }
        self.unlisted.merge(other.unlisted);
        self.drop_departed();
    }

    fn service_entry(&mut self, name: String) -> &mut ServiceHistory {
        self.services
            .entry(name)
            .or_insert(ServiceHistory { timeline: self.unlisted, instances: BTreeMap::new() })
    }

    fn shift_to(&mut self, minute: u64) {
        let from = std::mem::replace(&mut self.minute, minute);
        self.for_each_timeline(|timeline| *timeline = timeline.shifted(from, minute));
    }

    fn for_each_timeline(&mut self, change: impl Fn(&mut HealthTimeline)) {
        change(&mut self.unlisted);
        for service in self.services.values_mut() {
            change(&mut service.timeline);
            service.instances.values_mut().for_each(|instance| change(&mut instance.timeline));
        }
    }

    /// Forgets instances that left more than an hour ago, and others that left as far as they exceed their memory.
    fn drop_departed(&mut self) {
        let mut bytes = 0;
        self.services.retain(|service_name, service| {
            service.instances.retain(|name, instance| match instance.health {
                Some(_) => true,
                None if instance.timeline.was_registered() => {
                    bytes += ENTRY_BYTES + service_name.len() + name.len();
                    bytes <= DEPARTED_BYTES_MAX
                }
                None => false,
            });
            !service.instances.is_empty()
        });
        if bytes > DEPARTED_BYTES_MAX {
            self.unlisted = HealthTimeline::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use HealthStatus::{Critical, Passing, Warning};

    fn set(history: &mut HealthHistory, instance: &str, health: HealthStatus) {
        history.set_health("web".into(), instance.into(), health);
    }

    /// The timelines of `web` and its instances, from their first known minute.
    fn letters(history: &HealthHistory) -> Vec<String> {
        let web = &history.services["web"];
        let timelines =
            [web.timeline].into_iter().chain(web.instances.values().map(|instance| instance.timeline));
        timelines.map(|timeline| String::from(timeline).trim_start_matches('?').to_owned()).collect()
    }

    /// A minute shows the worst that it saw, and a minute in which the node did not record stays unknown.
    #[test]
    fn minutes_keep_the_worst_and_gaps_stay_unknown() {
        let mut history = HealthHistory::default();
        set(&mut history, "a", Passing);
        (100..=101).for_each(|minute| history.begin_minute(minute));
        set(&mut history, "b", Critical);
        set(&mut history, "b", Passing);
        history.stop_recording();
        set(&mut history, "a", Warning);
        history.set_unregistered("web", "b");
        history.begin_minute(104);
        assert_eq!(letters(&history), ["pc??w", "pp??w", "-c??-"]);
        history.begin_minute(161);
        assert_eq!(history.services["web"].instances.len(), 1);
    }

    /// A restarted node takes the past from a peer, also from one that is a minute ahead, but not the current health.
    #[test]
    fn a_peer_fills_gaps() {
        let (mut own, mut peer) = (HealthHistory::default(), HealthHistory::default());
        set(&mut peer, "a", Critical);
        (100..=103).for_each(|minute| peer.begin_minute(minute));
        set(&mut own, "b", Passing);
        own.begin_minute(102);
        own.merge(serde_json::from_slice(&serde_json::to_vec(&peer).unwrap()).unwrap());
        assert_eq!(letters(&own), ["ccc", "ccc", "--p"]);
        assert_eq!(own.services["web"].count(Critical), 0);
    }

    /// Instances that come and go take bounded memory, and the past of a forgotten one is unknown.
    #[test]
    fn departed_instances_are_bounded() {
        let mut history = HealthHistory::default();
        history.begin_minute(100);
        (0..2_000).for_each(|number| set(&mut history, &format!("{number:04000}"), Passing));
        history.set_all_unregistered();
        history.begin_minute(101);
        assert!(history.services["web"].instances.len() <= DEPARTED_BYTES_MAX / 4_000);
        assert_eq!(history.unlisted, HealthTimeline::default());
    }
}
