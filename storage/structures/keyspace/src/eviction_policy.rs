//! Redis' eviction policies: which keys a database at its quota gives up first.

use crate::arguments::is_keyword;

/// The order in which keys are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictionOrder {
    LeastRecentlyUsed,
    LeastFrequentlyUsed,
    Random,
    NearestDeadline,
}

/// The value of `maxmemory-policy`. The default never evicts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionPolicy {
    pub(crate) order: Option<EvictionOrder>,
    /// Whether only keys with a TTL are evicted.
    pub(crate) is_volatile: bool,
}

const POLICIES: [(&str, Option<EvictionOrder>, bool); 8] = [
    ("volatile-lru", Some(EvictionOrder::LeastRecentlyUsed), true),
    ("volatile-lfu", Some(EvictionOrder::LeastFrequentlyUsed), true),
    ("volatile-random", Some(EvictionOrder::Random), true),
    ("volatile-ttl", Some(EvictionOrder::NearestDeadline), true),
    ("allkeys-lru", Some(EvictionOrder::LeastRecentlyUsed), false),
    ("allkeys-lfu", Some(EvictionOrder::LeastFrequentlyUsed), false),
    ("allkeys-random", Some(EvictionOrder::Random), false),
    ("noeviction", None, false),
];

impl EvictionPolicy {
    /// The policy with this name, ignoring case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        let (_, order, is_volatile) = POLICIES.into_iter().find(|(known, ..)| is_keyword(name, known))?;
        Some(Self { order, is_volatile })
    }

    /// The names of all policies.
    pub fn names() -> Vec<&'static str> {
        POLICIES.map(|(name, ..)| name).into()
    }

    /// Its name in Redis.
    pub fn name(self) -> &'static str {
        let found = POLICIES.into_iter().find(|&(_, order, is_volatile)| self == Self { order, is_volatile });
        found.expect("all policies come from the table").0
    }

    pub(crate) fn evicts(self) -> bool {
        self.order.is_some()
    }

    pub(crate) fn tracks_usage(self) -> bool {
        matches!(self.order, Some(EvictionOrder::LeastRecentlyUsed | EvictionOrder::LeastFrequentlyUsed))
    }
}
