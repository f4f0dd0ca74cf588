//! The running cluster that a backup or a restore point copies.

use super::clock::cluster_clock_offset_ms;
use crate::automation::schedules::WaitingBackupSchedules;
use crate::cluster::chunk_client::ChunkClient;
use crate::cluster::connector::Context;
use crate::error::Result;
use crate::format::manifest::BackupManifest;
use client::Client;
use kvserver::service::RateLimitsJson;
use std::sync::Arc;
use std::time::Duration;

/// See the module.
pub(crate) struct SourceCluster {
    pub(crate) client: Client,
    pub(crate) chunks: Arc<ChunkClient>,
    /// The fields of a manifest that name the cluster and its settings, and say whether files are left out.
    pub(crate) known: BackupManifest,
    /// What to add to this machine's clock to get the nodes' time of day.
    pub(crate) clock_offset_ms: i64,
}

impl SourceCluster {
    /// Unless it `needs_all_chunks`, a chunk whose nodes are down counts as lost.
    pub(crate) async fn connect(
        context: &Context,
        timeout: Duration,
        without_files: bool,
        needs_all_chunks: bool,
    ) -> Result<Self> {
        let client = context.connector.connect(timeout).await?;
        let cluster = client.cluster().await?;
        let clock_offset_ms = cluster_clock_offset_ms(&client, &cluster.nodes, &*context.observer).await?;
        let known = BackupManifest {
            cluster: cluster.name,
            cluster_id: context.fetch_cluster_id().await?,
            shards: cluster.shards,
            rate_limits: context.get(RateLimitsJson::PATH).await?,
            schedules: WaitingBackupSchedules::fetch(context).await?.into_nonempty(),
            without_files: Some(without_files),
            ..BackupManifest::default()
        };
        let chunks =
            Arc::new(ChunkClient::new(&client, context).await?.skipping_unavailable(!needs_all_chunks));
        Ok(Self { client, chunks, known, clock_offset_ms })
    }
}
