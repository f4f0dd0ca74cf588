//! The nodes at which forwarded requests wait for long. The requests only report them; one task investigates for all, so that
//! neither their number nor their deadlines matter.

use proto::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// At most one entry for each member of each group.
#[derive(Default)]
pub(crate) struct StalledForwards {
    reported: Mutex<BTreeSet<(GroupId, NodeId)>>,
    has_reports: Notify,
}

impl StalledForwards {
    /// Reports that `node` has not answered a request for `group` yet.
    pub(crate) fn report(&self, group: GroupId, node: NodeId) {
        self.lock_reported().insert((group, node));
        self.has_reports.notify_one();
    }

    /// Waits for reports, and takes them. Dropping the future loses none.
    pub(crate) async fn take(&self) -> BTreeSet<(GroupId, NodeId)> {
        self.has_reports.notified().await;
        std::mem::take(&mut self.lock_reported())
    }

    fn lock_reported(&self) -> MutexGuard<'_, BTreeSet<(GroupId, NodeId)>> {
        self.reported.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
