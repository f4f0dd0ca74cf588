//! What a scan of the topics has shown about the ids that do not exist.

use crate::name_scans::NamesById;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long a listing is trusted. A restore adds topics without creating them.
const LISTING_AGE_MAX: Duration = Duration::from_secs(10);

/// The ids of all topics.
pub(crate) struct TopicIdListing {
    pub(crate) ids: BTreeSet<u64>,
    pub(crate) began: Instant,
    /// The value of [`keys::LAST_CREATED`] before the scan.
    pub(crate) last_created: Option<Bytes>,
}

impl TopicIdListing {
    /// Whether no topic has one of the ids that lack a name.
    pub(crate) fn rules_out(&self, names: &NamesById, last_created: Option<&Bytes>) -> bool {
        self.began.elapsed() < LISTING_AGE_MAX
            && self.last_created.as_ref() == last_created
            && names.iter().all(|(id, name)| name.is_some() || !self.ids.contains(id))
    }
}
