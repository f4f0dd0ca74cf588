//! Measures disks and links on demand, here and at other voters. No probe wakes a group.

use super::latency::{Bottleneck, EXCESS_MIN, NodeWriteLatency, lower_median, to_micros};
use super::message::{LEADERSHIP_SERVICE, LinkProbeKind, Request, VoterProbe};
use super::policy::LatentFault;
use super::rule::{ClientWait, TRANSFER_TIME_MAX};
use super::transfer::{LeaderTransferHandler, voters_sharing_any_group};
use bytes::Bytes;
use common::task::join_all;
use futures_util::future::join;
use proto::NodeId;
use raftstore::{CallError, CallRejection};
use std::time::Duration;
use tokio::time::Instant;

impl LeaderTransferHandler {
    /// This node's answer to [`Request::Measure`].
    pub(super) async fn measure(&self, peers: Vec<NodeId>, kind: LinkProbeKind) -> VoterProbe {
        let links = join_all(peers.into_iter().map(|peer| async move {
            let time = match kind {
                LinkProbeKind::RoundTrip => self.measure_round_trip(peer).await?,
                LinkProbeKind::Bandwidth => self.measure_transfer_time(peer).await,
            };
            Some((peer, to_micros(time)))
        }));
        let (links, ()) = join(links, self.host.probe_disk(self.probe_timeout())).await;
        VoterProbe {
            disk_us: to_micros(self.host.disk_latency()),
            cpu_us: self.median_latency().cpu_us,
            links_us: links.into_iter().flatten().collect(),
            has_room: self.has_room(),
        }
    }

    /// Has `voter` measure its disk and its links to `peers`; `None` if it does not answer.
    pub(super) async fn request_probe(
        &self,
        voter: NodeId,
        peers: Vec<NodeId>,
        kind: LinkProbeKind,
        wait: ClientWait,
    ) -> Option<VoterProbe> {
        match self.call_past_queues(voter, Request::Measure { peers, kind }).await {
            Err(CallError::Refused(CallRejection::Unsupported(_))) => {
                self.estimate_probe(voter, kind, wait).await
            }
            reply => proto::decode(&reply.ok()?).ok(),
        }
    }

    pub(super) async fn measure_transfer_time(&self, peer: NodeId) -> Duration {
        let time = self.host.measure_transfer_time(peer, self.bandwidth_probe_timeout()).await;
        time.map_or(TRANSFER_TIME_MAX, |time| time.min(TRANSFER_TIME_MAX))
    }

    /// Whether this node still has the fault for which it stepped down.
    pub(super) async fn has_fault(&self, LatentFault { bottleneck, reference }: LatentFault) -> bool {
        let (own, margin) = if bottleneck == Bottleneck::Disk {
            self.host.probe_disk(self.probe_timeout()).await;
            (NodeWriteLatency { disk_us: Some(to_micros(self.host.disk_latency())), ..reference }, EXCESS_MIN)
        } else {
            let Some(map) = self.cluster_map() else { return true };
            // One after another, so that they do not share the link.
            let mut times = Vec::new();
            for peer in voters_sharing_any_group(&map, self.host.node()) {
                times.push(self.measure_transfer_time(peer.node).await);
            }
            (
                NodeWriteLatency { network_us: to_micros(lower_median(times)), ..reference },
                self.probe_timeout(),
            )
        };
        own.why_slower_than(reference, margin).is_some()
    }

    /// All zero in the first seconds after a start.
    pub(super) fn median_latency(&self) -> NodeWriteLatency {
        self.lock_policy().latency().unwrap_or_default()
    }

    pub(super) fn usual_round_trip(&self) -> Duration {
        Duration::from_micros(self.median_latency().network_us.into())
    }

    /// On distant links, two round trips to connect and one for each of the probe's six messages.
    fn bandwidth_probe_timeout(&self) -> Duration {
        self.probe_timeout().max(self.usual_round_trip() * 8)
    }

    /// Passes the calls that are queued for `peer`, since only a leader has any.
    async fn measure_round_trip(&self, peer: NodeId) -> Option<Duration> {
        let (sent, body) = (Instant::now(), Bytes::from(proto::encode(&Request::Probe)));
        let reply =
            self.host.call_urgently((peer, ""), Vec::new, LEADERSHIP_SERVICE, body, self.probe_timeout());
        matches!(reply.await, Ok(_) | Err(CallError::Refused(_))).then(|| sent.elapsed())
    }

    /// The probe of a voter of an earlier release, from its medians and the peers that it reaches.
    async fn estimate_probe(
        &self,
        voter: NodeId,
        kind: LinkProbeKind,
        wait: ClientWait,
    ) -> Option<VoterProbe> {
        let is_congested = async {
            kind == LinkProbeKind::Bandwidth
                && self.host.is_replication_congested(voter, self.probe_timeout()).await
        };
        let (reply, is_congested) =
            join(self.call_past_queues(voter, Request::ListReachable), is_congested).await;
        let mut reached: Vec<NodeId> = proto::decode(&reply.ok()?).ok()?;
        reached.retain(|peer| !is_congested || *peer != self.host.node());
        let report = self.lock_policy().last_report(voter)?;
        let NodeWriteLatency { disk_us, cpu_us, network_us } = report.latency.unwrap_or_default();
        // Its report does not tell a cooldown from a full disk, and only its cooldown ends the handovers if all links are narrow.
        let has_room = report.accepts_leadership || (wait != ClientWait::Lasting && !is_congested);
        let links_us = reached.into_iter().map(|peer| (peer, network_us)).collect();
        Some(VoterProbe { disk_us: disk_us.unwrap_or(0), cpu_us, links_us, has_room })
    }

    async fn call_past_queues(&self, voter: NodeId, request: Request) -> Result<Bytes, CallError> {
        let timeout = self.probe_timeout() + self.bandwidth_probe_timeout();
        self.host
            .call_on_heartbeat_lane(voter, LEADERSHIP_SERVICE, proto::encode(&request).into(), timeout)
            .await
    }
}
