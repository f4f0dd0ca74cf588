//! Restored Redis keys keep their remaining TTL, which their heads store as a deadline in cluster time. They replace the cluster's
//! keys of the same name whole.

mod later_items;

use crate::field_deadlines::shift_field_deadlines;
use crate::functions::catalog::CATALOG_KEY;
use crate::head::{
    KeyHeadRecord, STRING_PAGES, StringOrCollection, from_letter, may_have_field_deadlines, split_long_key,
};
use crate::key_layout::{decode_head_key, is_redis_head, split_item_key};
use crate::member_key::LONG_NAMES;
use crate::overflow_ref::PARTS;
use crate::receipts::is_paged_receipt;
use crate::settings::SETTINGS_SPACE_SUFFIX;
use futures_util::future::BoxFuture;
use later_items::RestoredItems;
use operations::structure::is_pinned;
use proto::{Error, FormatLevel, IntoError};
use service_host::{RestoreGap, RestorePlan, RestoreTarget};

/// The plan for the databases of the service `name`.
pub struct RedisRestorePlan {
    name: &'static str,
    /// Whether the spaces `NAME.1`, `NAME.2` and so on are its databases too.
    has_numbered_spaces: bool,
    needs_level_4: bool,
    has_paged_receipts: bool,
    has_pinned_heads: bool,
    items: RestoredItems,
}

impl RedisRestorePlan {
    /// The service's `name` is also the space of database 0.
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            has_numbered_spaces: true,
            needs_level_4: false,
            has_paged_receipts: false,
            has_pinned_heads: false,
            items: RestoredItems::default(),
        }
    }

    /// For a service that keeps its data in an [`InProcessRedisClient`](crate::InProcessRedisClient), which has one database.
    pub fn for_one_space(name: &'static str) -> Self {
        Self { has_numbered_spaces: false, ..Self::new(name) }
    }
}

impl RestorePlan for RedisRestorePlan {
    fn covers(&self, space: &str) -> bool {
        let is_database = |suffix: &str| suffix.strip_prefix('.').is_some_and(|db| db.parse::<u16>().is_ok());
        space
            .strip_prefix(self.name)
            .is_some_and(|suffix| suffix.is_empty() || (self.has_numbered_spaces && is_database(suffix)))
    }

    fn collect(&mut self, space: &str, is_restored: bool, key: &[u8], value: &[u8]) {
        if is_restored && self.covers(space) {
            self.items.add(space, key, value);
            self.has_paged_receipts |= is_paged_receipt(key);
            self.has_pinned_heads |= is_pinned(value) && is_redis_head(key);
        }
        self.needs_level_4 |= is_restored
            && self.has_numbered_spaces
            && space.strip_prefix(self.name) == Some(SETTINGS_SPACE_SUFFIX);
        self.needs_level_4 |= is_restored
            && self.covers(space)
            && match split_item_key(key) {
                Some((.., name)) => matches!(name, [STRING_PAGES | LONG_NAMES | PARTS, ..]),
                None if key == CATALOG_KEY => true,
                None => {
                    is_redis_head(key) && (split_long_key(value).is_some() || may_have_field_deadlines(value))
                }
            };
    }

    fn format_level(&self) -> FormatLevel {
        if self.has_pinned_heads {
            FormatLevel::TYPED_WRITES
        } else if self.has_paged_receipts {
            FormatLevel::PAGED_RECEIPTS
        } else if self.needs_level_4 {
            FormatLevel::LARGE_REDIS_DATA
        } else {
            FormatLevel::FIRST
        }
    }

    fn merge<'a>(&'a self, target: &'a RestoreTarget) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if target.is_new {
                Ok(())
            } else {
                self.items.find_grown(&target.client).await.map_err(IntoError::into_error)
            }
        })
    }

    fn replaced_prefix(&self, space: &str, key: &[u8]) -> Option<Vec<u8>> {
        self.items.grown_prefix(space, key)
    }

    fn shift_times(
        &self,
        _space: &str,
        key: &[u8],
        value: &mut Vec<u8>,
        gap: &RestoreGap,
    ) -> Result<(), Error> {
        let long_key = split_long_key(value).map(|(key, _)| key);
        if (from_letter(value).first().is_some_and(u8::is_ascii_uppercase) || may_have_field_deadlines(value))
            && is_redis_head(key)
            && let Some(mut head) = KeyHeadRecord::decode(&value.clone().into())
        {
            shift_deadlines(&mut head, gap);
            *value = head.encode_for_store(long_key, is_pinned(value)).into();
        }
        Ok(())
    }
}

/// Gives a key and its fields the TTLs that they had left at the backup.
pub(crate) fn shift_deadlines(head: &mut KeyHeadRecord, gap: &RestoreGap) {
    // 0 would mean never.
    let shift = |deadline_ms| gap.shift_cluster_ms(deadline_ms).max(1);
    if head.expires_at_ms != 0 {
        head.expires_at_ms = shift(head.expires_at_ms);
    }
    if let (Some(first_ms), StringOrCollection::Collection(meta)) =
        (head.first_field_deadline_ms(), &mut head.value)
    {
        shift_field_deadlines(&mut meta.extra, shift(first_ms));
    }
}

/// The short Redis key whose head is stored under `key`; `None` for any other key of a database's space.
pub fn redis_key_of_head(key: &[u8]) -> Option<Vec<u8>> {
    // Only the keys of items have a zero byte.
    (!key.contains(&0)).then(|| decode_head_key(key))?
}
