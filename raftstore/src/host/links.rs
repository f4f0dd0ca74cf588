//! What a node knows of its links to other nodes, and calls that take slow and broken ones into account.

use super::Host;
use crate::services;
use crate::transport::CallError;
use bytes::Bytes;
use proto::NodeId;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long an urgent call waits behind others before it is repeated on the heartbeat lane.
const OVERTAKE_DELAY: Duration = Duration::from_millis(200);

impl Host {
    /// As [`call`](Self::call), but waits no longer than `deadline`. While no connection to `to` can be made, the request goes
    /// through one of `relays`, which the receiver then takes for its sender.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn call_or_relay(
        &self,
        to: (NodeId, &str),
        relays: impl FnOnce() -> Vec<NodeId>,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        self.transport.call_or_relay(to, relays, (service, body), deadline).await
    }

    /// As [`call_or_relay`](Self::call_or_relay), for a small call without effect. If it is held up, it is repeated on the ways
    /// that show whether calls will reach `to`: on the heartbeat lane, past large calls, while their lane is connected; and
    /// through the relays, which calls take once a silent connection has timed out.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn call_urgently(
        &self,
        to: (NodeId, &str),
        relays: impl Fn() -> Vec<NodeId>,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let until = Instant::now() + deadline;
        let call = self.call_or_relay(to, &relays, service, body.clone(), deadline);
        let overtake = async {
            sleep(OVERTAKE_DELAY).await;
            let repeated = self.transport.call_on_heartbeat_lane(to.0, service, body.clone(), deadline);
            if self.transport.is_connected(to.0) { repeated.await.ok() } else { None }
        };
        let relay = async {
            sleep(2 * OVERTAKE_DELAY).await;
            self.transport.try_relays(to.0, relays(), service, &body, until).await?.ok()
        };
        tokio::select! {
            biased;
            result = call => result,
            Some(reply) = overtake => Ok(reply),
            Some(reply) = relay => Ok(reply),
        }
    }

    /// Calls a service that answers at once, and records how long that took as the round trip to `to`.
    ///
    /// # Errors
    /// As [`call`](Self::call); waits no longer than `deadline`.
    pub async fn probe(
        &self,
        (to, address): (NodeId, &str),
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let (sent, was_connected) = (Instant::now(), self.transport.is_connected(to));
        let result = self.transport.call_within(to, address, service, body, deadline).await;
        // Otherwise the handshake has measured it.
        if was_connected && matches!(result, Ok(_) | Err(CallError::Refused(_))) {
            self.transport.round_trips().record(to, sent.elapsed().min(deadline));
        }
        result
    }

    /// What slow links add to a request that `to`, or else any reachable peer, must commit; zero on a fast network.
    pub fn link_allowance(&self, to: Option<NodeId>) -> Duration {
        let round_trips = self.transport.round_trips();
        to.map_or_else(
            || round_trips.allowance_max(|peer| !self.is_unreachable(peer)),
            |to| round_trips.allowance(to),
        )
    }

    /// The longest round trip to a quorum with which a leader keeps its lease.
    pub fn round_trip_max(&self) -> Duration {
        self.config.raft.leader_lease() / 2
    }

    /// Whether the last attempt to connect to `peer` for a call has failed.
    pub fn is_unreachable(&self, peer: NodeId) -> bool {
        self.transport.is_unreachable(peer)
    }

    /// Whether `peer` fails to answer a message within `timeout` that is queued behind this node's log entries. A follower
    /// answers it even while it cannot store them.
    pub async fn is_replication_congested(&self, peer: NodeId, timeout: Duration) -> bool {
        let reply =
            self.transport.call_on_entries_lane(peer, services::NODE_HEARTBEAT, Bytes::new(), timeout);
        matches!(reply.await, Err(CallError::NotDelivered(_) | CallError::MaybeDelivered(_)))
    }
}
