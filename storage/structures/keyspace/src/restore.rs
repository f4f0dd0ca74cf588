//! Restored Redis keys keep their remaining TTL, which their heads store as a deadline in cluster time.

use crate::head::{KeyHeadRecord, STRING_PAGES, split_long_key};
use crate::key_layout::{decode_head_key, is_redis_head, split_item_key};
use crate::member_key::LONG_NAMES;
use crate::overflow_ref::PARTS;
use proto::{Error, FormatLevel};
use service_host::{RestoreGap, RestorePlan};

/// The plan for the databases of the service `name`.
pub struct RedisRestorePlan {
    name: &'static str,
    has_large_layouts: bool,
}

impl RedisRestorePlan {
    /// The service's `name` is also the space of database 0.
    pub fn new(name: &'static str) -> Self {
        Self { name, has_large_layouts: false }
    }
}

impl RestorePlan for RedisRestorePlan {
    fn covers(&self, space: &str) -> bool {
        let is_database = |suffix: &str| suffix.strip_prefix('.').is_some_and(|db| db.parse::<u16>().is_ok());
        space.strip_prefix(self.name).is_some_and(|suffix| suffix.is_empty() || is_database(suffix))
    }

    fn collect(&mut self, space: &str, is_restored: bool, key: &[u8], value: &[u8]) {
        self.has_large_layouts |= is_restored
            && self.covers(space)
            && match split_item_key(key) {
                Some((.., name)) => matches!(name, [STRING_PAGES | LONG_NAMES | PARTS, ..]),
                None => is_redis_head(key) && split_long_key(value).is_some(),
            };
    }

    fn format_level(&self) -> FormatLevel {
        if self.has_large_layouts { FormatLevel::LARGE_REDIS_DATA } else { FormatLevel::FIRST }
    }

    fn shift_times(
        &self,
        _space: &str,
        key: &[u8],
        value: &mut Vec<u8>,
        gap: &RestoreGap,
    ) -> Result<(), Error> {
        let (long_key, rest) = split_long_key(value).unzip();
        if rest.unwrap_or(value).first().is_some_and(u8::is_ascii_uppercase)
            && is_redis_head(key)
            && let Some(head) = KeyHeadRecord::decode(&value.clone().into())
        {
            // 0 would mean never.
            let expires_at_ms = gap.shift_cluster_ms(head.expires_at_ms).max(1);
            *value = KeyHeadRecord { expires_at_ms, ..head }.encode_with_key(long_key).into();
        }
        Ok(())
    }
}

/// The short Redis key whose head is stored under `key`; `None` for any other key of a database's space.
pub fn redis_key_of_head(key: &[u8]) -> Option<Vec<u8>> {
    // Only the keys of items have a zero byte.
    (!key.contains(&0)).then(|| decode_head_key(key))?
}
