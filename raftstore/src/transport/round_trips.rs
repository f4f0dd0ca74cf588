//! The latest round trip to each peer, by which timeouts adapt to slow links.

use crate::locks::lock_mutex;
use proto::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// Every timeout leaves room for shorter round trips.
const NEGLIGIBLE: Duration = Duration::from_millis(20);

/// A call's own round trip, and up to two that its receiver needs to confirm its leadership.
const ROUND_TRIPS_PER_CALL: u32 = 3;

/// Measured by handshakes and probes, whose timeouts bound them.
#[derive(Debug, Default)]
pub(crate) struct PeerRoundTrips(Mutex<BTreeMap<NodeId, Duration>>);

impl PeerRoundTrips {
    pub(crate) fn record(&self, peer: NodeId, round_trip: Duration) {
        lock_mutex(&self.0).insert(peer, round_trip);
    }

    /// Zero if none was measured.
    pub(crate) fn to_peer(&self, peer: NodeId) -> Duration {
        lock_mutex(&self.0).get(&peer).copied().unwrap_or_default()
    }

    /// What to add to the timeout of a call to `peer`.
    pub(crate) fn allowance(&self, peer: NodeId) -> Duration {
        self.to_peer(peer).saturating_sub(NEGLIGIBLE) * ROUND_TRIPS_PER_CALL
    }

    /// The same for a call to any peer that `counts`. A peer that is gone keeps its last round trip for ever.
    pub(crate) fn allowance_max(&self, counts: impl Fn(NodeId) -> bool) -> Duration {
        // Empty on a fast network. `counts` takes other locks, so it runs outside of this one.
        let slow = Vec::from_iter(
            lock_mutex(&self.0)
                .iter()
                .filter(|(_, round_trip)| **round_trip > NEGLIGIBLE)
                .map(|(peer, _)| *peer),
        );
        slow.into_iter()
            .filter(|peer| counts(*peer))
            .map(|peer| self.allowance(peer))
            .max()
            .unwrap_or_default()
    }
}
