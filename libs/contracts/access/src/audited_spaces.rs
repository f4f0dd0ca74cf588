//! The spaces whose writes a node records with their author: the setting `audit.writes`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

/// The spaces named in `audit.writes`. They can change while the node runs.
#[derive(Debug, Default)]
pub struct AuditedSpaces {
    /// Whether the list is non-empty, so that a node without audited spaces takes no lock for a write.
    is_enabled: AtomicBool,
    names: RwLock<Arc<[String]>>,
}

impl AuditedSpaces {
    /// The names, or `None` if there are none.
    pub fn names(&self) -> Option<Arc<[String]>> {
        let names = || self.names.read().unwrap_or_else(PoisonError::into_inner).clone();
        self.is_enabled.load(Ordering::Acquire).then(names)
    }

    /// Replaces the names.
    pub fn set(&self, names: &[String]) {
        let mut current = self.names.write().unwrap_or_else(PoisonError::into_inner);
        *current = names.into();
        self.is_enabled.store(!names.is_empty(), Ordering::Release);
    }
}
