//! What a starting host reads from its disk: its storage, the damage in it, and its cluster's id.

use super::config::HostConfig;
use crate::amnesia::cluster_id::load_adopted_cluster;
use crate::amnesia::formation::{IncarnationAndInitialMembers, load_founded_cluster};
use crate::disk::{Disk, run_blocking_io};
use crate::error::FatalNodeError;
use crate::storage::log::quarantine::LogQuarantine;
use crate::storage::log::record::RecordOwner;
use crate::storage::log::recovery::LogRecoveryOptions;
use crate::storage::log::salvage::SalvagedLog;
use crate::storage::{NodeIdentity, NodeStorage};
use crate::transport::{AdoptedCluster, ClusterClaim, ClusterIdentity};
use proto::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a host knows of damage, apart from that which each snapshot remembers.
#[derive(Default)]
pub(super) struct ReplicaDamageState {
    /// Unless it is pending, as the disk has it.
    pub(super) quarantine: LogQuarantine,
    /// The snapshot tables and value files that it keeps.
    pub(super) quarantined: Vec<String>,
    pub(super) discarded: BTreeMap<GroupId, String>,
    pub(super) open_errors: BTreeMap<GroupId, String>,
    /// The replicas that were closed for damage that their own checksums do not show.
    pub(super) reported: BTreeMap<GroupId, String>,
}

/// Opens a host's storage. If it `tolerates_damage`, a damaged log leaves the storage empty, with a pending quarantine.
pub(super) async fn recover_storage(
    disk: &Arc<dyn Disk>,
    config: &HostConfig,
    tolerates_damage: bool,
) -> Result<(NodeStorage, ReplicaDamageState), FatalNodeError> {
    let stored = disk.clone();
    let mut quarantine =
        run_blocking_io(disk, async move { NodeIdentity::load_quarantine(&*stored) }).await??;
    let owner = IncarnationAndInitialMembers::load(disk)
        .await?
        .map(|formation| RecordOwner::from(formation.incarnation));
    let (storage, quarantined) = loop {
        let identity = NodeIdentity { cluster: config.cluster.clone(), node: config.node };
        let options = LogRecoveryOptions { owner, quarantine: quarantine.clone(), tolerates_damage };
        let may_quarantine = tolerates_damage && owner.is_some() && !quarantine.is_pending;
        let cause = match NodeStorage::recover(disk.clone(), identity, config.storage.clone(), options).await
        {
            Err(error) if may_quarantine && error.is_corruption() => error.to_string(),
            recovered => break recovered?,
        };
        let damaged = disk.clone();
        let survey = async move {
            // If the damage is in the identity, the tables may be another node's.
            NodeIdentity::load(&*damaged)?;
            SalvagedLog::quarantine_all(&*damaged, owner, quarantine, cause).await
        };
        quarantine = run_blocking_io(disk, survey).await??;
    };
    if !quarantine.groups.is_empty() {
        let (node, cause) = (config.node, &quarantine.cause);
        tracing::error!(%node, "replicas stay closed until their groups have replaced them; check this disk: {cause}");
    }
    Ok((storage, ReplicaDamageState { quarantine, quarantined, ..ReplicaDamageState::default() }))
}

/// Gives `identity` what the disk knows of its cluster, and returns the adopted one.
pub(super) async fn load_identity(
    disk: &Arc<dyn Disk>,
    identity: &ClusterIdentity,
) -> Result<Option<AdoptedCluster>, FatalNodeError> {
    let saved = load_adopted_cluster(disk).await?;
    if let Some(cluster) = saved {
        identity.adopt(cluster, []);
    } else if let Some(id) = load_founded_cluster(disk).await? {
        identity.set_initial_claim(ClusterClaim::Id(id));
    }
    Ok(saved)
}
