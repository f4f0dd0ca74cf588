//! Finds out which values every replica has lost.

use crate::outage::STALL_TIME;
use proto::{LostValuePage, LostValueQuery};
use service_host::{Host, LostValueSource};
use std::fmt;
use std::sync::Arc;
use tokio::time::timeout;

/// Asks the groups' leaders about lost values.
pub(crate) struct LostValueClient(Arc<LostValueSource>);

impl LostValueClient {
    pub(crate) fn new(host: &Host) -> Self {
        Self(host.lost_value_source().clone())
    }

    /// `None` if a group cannot tell in time. The command then fails as it would have, and says why.
    pub(crate) async fn query(&self, query: LostValueQuery) -> Option<LostValuePage> {
        timeout(2 * STALL_TIME, (self.0)(query)).await.ok()?.ok()
    }
}

impl fmt::Debug for LostValueClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LostValueClient")
    }
}
