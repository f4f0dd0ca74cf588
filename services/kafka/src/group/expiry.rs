//! The task that removes unused groups. An offset expires once its group has been empty, and the offset unchanged, for the
//! retention time. An empty group goes with its last offset. The service `topics` sees to groups that no Kafka client has used.

use super::coordinator::with_group;
use super::offsets::{OffsetStore, StoredOffset, delete_offsets};
use super::quota::{charge_failure, charged_groups, delete_with_charge};
use super::record::{GroupRecord, GroupState};
use super::settings::{GroupSettings, OFFSETS_RETENTION};
use super::store::{GroupFence, GroupStore, routing_key, store_failure};
use crate::broker::Broker;
use crate::error_code::ErrorCode;
use crate::response_memory::ResponseMemory;
use proto::IntoError;
use service_host::{ClusterSettings, MemoryClass};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Kafka's default for `offsets.retention.check.interval.ms`.
const SWEEP_INTERVAL_MS_MAX: u64 = 10 * 60_000;

/// Runs on every node, for the groups that the node coordinates.
pub(crate) async fn expire_forever(broker: &Arc<Broker>) -> Infallible {
    let retention_ms = GroupSettings::of(&broker.host).offsets_retention_ms;
    loop {
        sleep(Duration::from_millis(SWEEP_INTERVAL_MS_MAX.min(retention_ms / 4))).await;
        if let Err(error) = sweep(broker).await {
            tracing::debug!(%error, "cannot list the consumer groups to expire");
        }
    }
}

async fn sweep(broker: &Arc<Broker>) -> Result<(), proto::Error> {
    let mut unstored = charged_groups(broker).await.map_err(IntoError::into_error)?;
    let mut scan = GroupStore::of(&broker.host).scan();
    while let Some(records) = scan.next_page().await.map_err(IntoError::into_error)? {
        if records.is_empty() {
            continue;
        }
        let settings = ClusterSettings::for_deletion(&broker.host).await?;
        let retention_ms = settings.value(&OFFSETS_RETENTION).saturating_mul(60_000);
        for record in records {
            unstored.remove(&record.group_id);
            if broker.is_coordinator_of(routing_key(&record.group_id).as_bytes())
                && let Err(code) = visit(broker, &record, retention_ms).await
            {
                tracing::debug!(group = record.group_id, ?code, "cannot expire a consumer group yet");
            }
        }
    }
    // Their coordinator died between the charge and the record. Loading such a group releases its charge.
    for group in unstored {
        if let Err(code) = with_group(broker, &group, None, |_| Ok(())).await {
            tracing::debug!(group, ?code, "this node does not release the charge of a consumer group");
        }
    }
    Ok(())
}

async fn visit(broker: &Arc<Broker>, record: &GroupRecord, retention_ms: u64) -> Result<(), ErrorCode> {
    if record.summary.state == GroupState::Empty {
        return expire_empty_group(broker, record, retention_ms).await;
    }
    // If the members died with their coordinator, nothing else loads the group and ends their sessions.
    with_group(broker, &record.group_id, None, |_| Ok(())).await.map(drop)
}

async fn expire_empty_group(
    broker: &Broker,
    record: &GroupRecord,
    retention_ms: u64,
) -> Result<(), ErrorCode> {
    let (group, now) = (record.group_id.as_str(), broker.host.cluster_time().await.map_err(store_failure)?);
    if !now.has_passed(record.written_ms + retention_ms.min(SWEEP_INTERVAL_MS_MAX)) {
        return Ok(());
    }
    let store = OffsetStore::of(&broker.host);
    let memory = ResponseMemory::new(broker.host.memory().account("kafka expiry", MemoryClass::Read));
    let offsets = store.read_all(group, &memory).await?;
    let has_expired = |stored: &StoredOffset| {
        let committed_ms = stored.decode().map_or(0, |offset| now.to_cluster_ms(offset.committed_ms));
        now.has_passed(committed_ms.max(record.written_ms).saturating_add(retention_ms))
    };
    let mut expired = Vec::new();
    for stored in &offsets {
        if has_expired(stored) {
            let renewed_ms =
                broker.log.groups().renewed_ms(&stored.key.topic, group).await.map_err(charge_failure)?;
            if renewed_ms.is_none_or(|renewed_ms| now.has_passed(renewed_ms.saturating_add(retention_ms))) {
                expired.push(stored.to_deletion());
            }
        }
    }
    let fence = GroupFence::of(group, Some(record));
    if !delete_offsets(broker, &fence, group, &expired).await? {
        return Ok(());
    }
    if expired.len() == offsets.len() && delete_with_charge(broker, &fence, group).await? {
        tracing::info!(group, offsets = expired.len(), "removed an unused consumer group");
    } else if !expired.is_empty() {
        tracing::info!(group, offsets = expired.len(), "retention has deleted offsets of a consumer group");
    }
    Ok(())
}
