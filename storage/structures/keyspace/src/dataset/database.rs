//! Where a dataset is stored.

use crate::key_layout::KeyLayout;
use crate::settings::SETTINGS_SPACE_SUFFIX;
use crate::store::database_space;

/// What a dataset consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DatabaseScope {
    /// A database of the Redis endpoint.
    Numbered(u16),
    /// The endpoint's functions and settings that apply to all databases. The restore of one database must not change them.
    Shared,
    /// The keys of another service.
    InProcess,
}

#[derive(Debug)]
pub(super) struct RedisDatabase {
    pub(super) name: String,
    pub(super) service: &'static str,
    pub(super) scope: DatabaseScope,
    pub(super) space: String,
    pub(super) settings_space: Option<String>,
    pub(super) layout: KeyLayout,
}

impl RedisDatabase {
    pub(super) fn new(service: &'static str, scope: DatabaseScope) -> Self {
        let (name, db, layout) = match scope {
            DatabaseScope::Numbered(db) => (db.to_string(), db, KeyLayout::Digested),
            DatabaseScope::Shared => ("shared".to_owned(), 0, KeyLayout::Digested),
            DatabaseScope::InProcess => (service.to_owned(), 0, KeyLayout::Verbatim),
        };
        let settings_space =
            (scope != DatabaseScope::InProcess).then(|| [service, SETTINGS_SPACE_SUFFIX].concat());
        Self { name, service, scope, space: database_space(service, db), settings_space, layout }
    }

    pub(super) fn number(&self) -> u16 {
        if let DatabaseScope::Numbered(db) = self.scope { db } else { 0 }
    }

    pub(super) fn has_keys(&self) -> bool {
        self.scope != DatabaseScope::Shared
    }

    /// The libraries in the space of database 0 are the shared ones.
    pub(super) fn has_functions(&self) -> bool {
        matches!(self.scope, DatabaseScope::Shared | DatabaseScope::Numbered(1..))
    }

    /// The store keys that a key's head may have. At most one exists.
    pub(super) fn head_keys(&self, key: &[u8]) -> Vec<Vec<u8>> {
        self.layout.legacy_head_key(key).into_iter().chain([self.layout.head_key(key)]).collect()
    }
}
