//! Restored Redis keys keep their remaining TTL, which their heads store as a deadline in cluster time.

use crate::head::KeyHeadRecord;
use crate::key_layout::decode_head_key;
use proto::Error;
use service_host::{RestoreGap, RestorePlan};

/// The plan for the databases of the service `name`.
pub struct RedisRestorePlan {
    /// The service's name, which is also the space of database 0.
    pub name: &'static str,
}

impl RestorePlan for RedisRestorePlan {
    fn covers(&self, space: &str) -> bool {
        let is_database = |suffix: &str| suffix.strip_prefix('.').is_some_and(|db| db.parse::<u16>().is_ok());
        space.strip_prefix(self.name).is_some_and(|suffix| suffix.is_empty() || is_database(suffix))
    }

    fn shift_times(
        &self,
        _space: &str,
        key: &[u8],
        value: &mut Vec<u8>,
        gap: &RestoreGap,
    ) -> Result<(), Error> {
        if value.first().is_some_and(u8::is_ascii_uppercase)
            && redis_key_of_head(key).is_some()
            && let Some(head) = KeyHeadRecord::decode(&value.clone().into())
        {
            // 0 would mean never.
            let expires_at_ms = gap.shift_cluster_ms(head.expires_at_ms).max(1);
            *value = KeyHeadRecord { expires_at_ms, ..head }.encode().into();
        }
        Ok(())
    }
}

/// The Redis key whose head is stored under `key`; `None` for any other key of a database's space.
pub fn redis_key_of_head(key: &[u8]) -> Option<Vec<u8>> {
    // Only the keys of items have a zero byte.
    (!key.contains(&0)).then(|| decode_head_key(key))?
}
