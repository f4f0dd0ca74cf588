//! The faults of one node, beside which the others are a healthy majority.

use crate::fleet::Fleet;
use crate::partial_faults::{Defect, PartialFault, Scope};
use futures_util::future::LocalBoxFuture;
use rand::RngExt;
use rand::rngs::StdRng;
use simulated_cluster::host;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug)]
pub(super) enum NodeFault {
    Kill {
        is_silent: bool,
    },
    Pause,
    StalledSyncs,
    SlowSyncs(Duration),
    HangingReads,
    SlowReads(Duration),
    /// Of all links to its peers.
    Links(Defect),
    /// Its connections stay open, and lose all bytes in one direction.
    HalfOpenLinks {
        loses_inbound: bool,
    },
}

impl NodeFault {
    pub(super) fn draw(rng: &mut StdRng) -> Self {
        let delay = Duration::from_millis(rng.random_range(500..=4_000));
        match rng.random_range(0..13) {
            0 | 1 => Self::Kill { is_silent: rng.random() },
            2 => Self::Pause,
            3 => Self::StalledSyncs,
            4 => Self::SlowSyncs(delay),
            5 | 6 => Self::HangingReads,
            7 => Self::SlowReads(2 * delay),
            8 | 9 => Self::Links(Defect::Bandwidth(rng.random_range(10_000..40_000))),
            10 => Self::Links(Defect::RoundTrip(delay)),
            11 => Self::Links(Defect::OneWayConnect { inbound: rng.random(), is_silent: rng.random() }),
            _ => Self::HalfOpenLinks { loses_inbound: rng.random() },
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill { .. } => "kill",
            Self::Pause => "pause",
            Self::StalledSyncs => "stalled syncs",
            Self::SlowSyncs(_) => "slow syncs",
            Self::HangingReads => "hanging reads",
            Self::SlowReads(_) => "slow reads",
            Self::Links(Defect::Bandwidth(_)) => "narrow links",
            Self::Links(Defect::RoundTrip(_)) => "slow links",
            Self::Links(Defect::OneWayConnect { .. }) => "one-way links",
            Self::Links(Defect::Cut) => "cut links",
            Self::HalfOpenLinks { .. } => "half-open links",
        }
    }

    pub(super) fn is_narrow_link(self) -> bool {
        matches!(self, Self::Links(Defect::Bandwidth(_)))
    }

    /// Inflicts it on `node` for as long as `during` takes. Afterwards the node's disk and links are healthy, but it may lag.
    pub(super) async fn inflict(self, fleet: &Fleet, node: u64, during: LocalBoxFuture<'_, ()>) {
        let (disk, peers) = (fleet.disk(node), fleet.founders_except(&[node]));
        match self {
            Self::Kill { is_silent } => {
                tokio::join!(biased; fleet.crash(node, fleet.plan.seed, is_silent), during);
                fleet.start_or_lose(node).await;
            }
            Self::Pause => {
                let plug = fleet.plug(node).unwrap_or_default();
                plug.pause();
                during.await;
                plug.resume();
            }
            Self::StalledSyncs => {
                disk.set_syncs_stalled(true);
                during.await;
                disk.set_syncs_stalled(false);
            }
            Self::SlowSyncs(delay) => {
                disk.set_sync_delay(delay);
                during.await;
                disk.set_sync_delay(fleet.plan.sync_delay);
                // A sync in progress takes its time.
                sleep(delay).await;
            }
            Self::HangingReads | Self::SlowReads(_) => {
                disk.set_read_delay(if let Self::SlowReads(delay) = self { delay } else { Duration::MAX });
                during.await;
                disk.set_read_delay(Duration::ZERO);
            }
            Self::Links(defect) => {
                PartialFault { scope: Scope::Node(node), defect }.inflict(fleet, during).await;
                // Bytes under way would keep their late arrival times, and hold up all that follows.
                peers.iter().for_each(|peer| fleet.network.reset(&host(node), &host(*peer)));
            }
            Self::HalfOpenLinks { loses_inbound } => {
                for peer in peers {
                    let (from, to) = if loses_inbound { (peer, node) } else { (node, peer) };
                    fleet.cut(&host(from), &host(to));
                }
                during.await;
                fleet.heal();
            }
        }
    }
}
