//! The cluster id that clients are given: flotilla's own random id, written as Kafka writes its UUIDs.
//!
//! All brokers must give the same one, and those of format level 3 give the cluster's name. So the name stays until the upgrade is finished.

use crate::settings::{CLUSTER_ID, ChosenClusterId};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proto::FormatLevel;
use serde::Deserialize;
use service_host::Host;
use service_recipes::from_json;

/// A node's answer at `/v1/cluster/identity`.
#[derive(Deserialize)]
struct ClusterIdentity {
    cluster_id: String,
}

/// Finds the id, and remembers it.
pub(crate) struct ClusterIdSource {
    /// The operator's choice, or flotilla's id. It never changes.
    lasting: Option<String>,
    /// The last format level that the node knew.
    level: Option<FormatLevel>,
}

impl ClusterIdSource {
    pub(crate) fn new(host: &Host) -> Self {
        let ChosenClusterId(lasting) = host.custom_setting(&CLUSTER_ID);
        Self { lasting, level: None }
    }

    /// Learns what is still unknown. It may be cancelled.
    pub(crate) async fn refresh(&mut self, host: &Host) {
        // A host without a disk belongs to no cluster with an id.
        let level = host.chunks().map_or(Some(FormatLevel::CHUNKS), |chunks| chunks.format_level().ok());
        self.level = level.or(self.level);
        // Below level 3 there were no topics, and a new cluster passes through level 1.
        if self.lasting.is_none() && self.level.is_some_and(|level| level != FormatLevel::CHUNKS) {
            self.lasting = fetch_id(host).await;
        }
    }

    /// `None` while it is unknown.
    pub(crate) fn id(&self, cluster_name: &str) -> Option<String> {
        self.lasting
            .clone()
            .or_else(|| (self.level == Some(FormatLevel::CHUNKS)).then(|| cluster_name.to_owned()))
    }
}

async fn fetch_id(host: &Host) -> Option<String> {
    let identity = host.client().get_from_any_node("/v1/cluster/identity").await;
    let identity =
        identity.inspect_err(|error| tracing::debug!(%error, "the cluster's id is asked for again")).ok()?;
    let ClusterIdentity { cluster_id } = from_json(&identity)?;
    Some(URL_SAFE_NO_PAD.encode(common::hex::decode(&cluster_id)?))
}
