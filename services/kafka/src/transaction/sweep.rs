//! The task that ends transactions which nobody else will: it aborts those that have timed out, and writes the markers that
//! a dead node left unwritten. It reads only the deadline keys that are due, so idle transactional ids cost nothing.

use super::coordinator::TransactionCoordinator;
use super::store::{TransactionStore, parse_deadline_key, record_key};
use crate::broker::Broker;
use futures_util::future::join_all;
use service_host::sleep_aligned;
use service_recipes::missing_space_as_empty;
use std::convert::Infallible;
use std::time::Duration;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long other nodes leave an overdue transaction to its coordinator.
const TAKEOVER_MS: u64 = 2000;

/// Runs on every node.
pub(crate) async fn sweep_forever(broker: &Broker) -> Infallible {
    loop {
        sleep_aligned(SWEEP_INTERVAL).await;
        if let Err(error) = sweep(broker).await {
            tracing::debug!(%error, "cannot list the overdue transactions");
        }
    }
}

async fn sweep(broker: &Broker) -> Result<(), client::Error> {
    let store = TransactionStore::new(&broker.host);
    if store.is_unused() {
        return Ok(());
    }
    let mut scan = store.scan_deadlines();
    while let Some(page) = missing_space_as_empty(scan.next_page().await)? {
        let deadlines: Vec<_> =
            page.records.iter().filter_map(|record| parse_deadline_key(&record.key)).collect();
        if deadlines.is_empty() {
            continue;
        }
        let now = broker.host.cluster_time().await?;
        let due = deadlines.partition_point(|(deadline_ms, _)| now.has_passed(*deadline_ms));
        let mut resolutions = Vec::new();
        for (deadline_ms, id) in &deadlines[..due] {
            if broker.is_coordinator_of(record_key(id).as_bytes())
                || now.has_passed(deadline_ms + TAKEOVER_MS)
            {
                resolutions.push(resolve(broker, id));
            }
        }
        join_all(resolutions).await;
        if due < deadlines.len() {
            break;
        }
    }
    Ok(())
}

async fn resolve(broker: &Broker, transactional_id: &str) {
    if let Err(error) = TransactionCoordinator::new(broker, transactional_id).resolve_overdue().await {
        tracing::warn!(
            node = %broker.host.node(),
            transactional_id,
            %error,
            "cannot end an overdue transaction yet; read_committed consumers of its partitions wait for it"
        );
    }
}
