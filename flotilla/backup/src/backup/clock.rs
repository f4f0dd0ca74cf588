//! The time of day for a backup's name and manifest: that of most nodes, since this machine's clock may be wrong.
//!
//! It only reads the nodes' status, so it works with the role `backup` and on a cluster that takes no writes.

use crate::error::Result;
use crate::observer::Observer;
use client::{Client, TopologyNode};
use common::units::format_duration_ms;
use futures_util::future::join_all;
use kvserver::service::NodeStatus;
use raftstore::{SystemClock, WallClockSource};
use std::time::Duration;

/// How long a node may take to report its clock. Smaller offsets than this may be the request's latency, and are ignored.
const TIMEOUT_MS: u64 = 2_000;

/// What to add to this machine's clock, in milliseconds.
pub(crate) async fn cluster_clock_offset_ms(
    client: &Client,
    nodes: &[TopologyNode],
    observer: &dyn Observer,
) -> Result<i64> {
    let client = client.with_deadline(Duration::from_millis(TIMEOUT_MS))?;
    let offsets = join_all(nodes.iter().map(|node| node_offset_ms(&client, node))).await;
    let offset_ms = median_offset(offsets.into_iter().flatten().collect());
    if offset_ms.unsigned_abs() <= TIMEOUT_MS {
        return Ok(0);
    }
    let (amount, direction) =
        (format_duration_ms(offset_ms.unsigned_abs()), if offset_ms < 0 { "ahead of" } else { "behind" });
    observer.warn(&format!(
        "this machine's clock is {amount} {direction} the nodes' clocks; the backup is dated by theirs"
    ));
    Ok(offset_ms)
}

async fn node_offset_ms(client: &Client, node: &TopologyNode) -> Option<i64> {
    let body = client.look(&node.http, "/v1/status").await.map_err(|error| error.to_string());
    match body.and_then(|body| serde_json::from_slice::<NodeStatus>(&body).map_err(|error| error.to_string()))
    {
        Ok(status) => status.clock_ms.checked_signed_diff(SystemClock.now_ms()),
        Err(error) => {
            tracing::debug!(node = %node.id, error, "the node did not report its clock");
            None
        }
    }
}

/// The middle offset. This machine's own clock breaks a tie.
fn median_offset(mut offsets: Vec<i64>) -> i64 {
    if offsets.len().is_multiple_of(2) {
        offsets.push(0);
    }
    offsets.sort_unstable();
    offsets[offsets.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One wrong clock, a node's or this machine's, does not decide the date.
    #[test]
    fn most_clocks_decide() {
        assert_eq!(median_offset(vec![3, 900_000, 5]), 5);
        assert_eq!(median_offset(vec![3, 900_000]), 3);
        assert_eq!(median_offset(vec![-900_000, -900_002]), -900_000);
        assert_eq!(median_offset(vec![]), 0);
    }
}
