//! The cluster id that clients are given: the cluster's name or, if it has the default one, its random id as Kafka writes a UUID.
//!
//! All brokers must give the same one, and those of format level 3 give the cluster's name. So the name stays until the upgrade is finished.

use crate::settings::{CLUSTER_ID, ChosenClusterId};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proto::FormatLevel;
use serde::Deserialize;
use service_host::Host;
use service_recipes::from_json;

/// The default of the setting `cluster`, which tells no two clusters apart.
const DEFAULT_CLUSTER_NAME: &str = "flotilla";

/// A node's answer at `/v1/cluster/identity`.
#[derive(Deserialize)]
struct ClusterIdentity {
    cluster_id: String,
}

/// Finds the id, and remembers it.
pub(crate) struct ClusterIdSource {
    /// The setting `cluster_id`.
    chosen: Option<String>,
    random: Option<String>,
    /// The last format level that the node knew.
    level: Option<FormatLevel>,
}

impl ClusterIdSource {
    pub(crate) fn new(host: &Host) -> Self {
        let ChosenClusterId(chosen) = host.custom_setting(&CLUSTER_ID);
        Self { chosen, random: None, level: None }
    }

    /// Learns what is still unknown. It may be cancelled.
    pub(crate) async fn refresh(&mut self, host: &Host) {
        // A host without a disk belongs to no cluster with an id.
        let level = host.chunks().map_or(Some(FormatLevel::CHUNKS), |chunks| chunks.format_level().ok());
        self.level = level.or(self.level);
        // Below level 3 there were no topics, and a new cluster passes through level 1.
        if self.random.is_none() && self.level.is_some_and(|level| level != FormatLevel::CHUNKS) {
            self.random = fetch_id(host).await;
        }
    }

    /// `None` while it is unknown.
    pub(crate) fn id(&self, cluster_name: &str) -> Option<String> {
        let is_name = cluster_name != DEFAULT_CLUSTER_NAME || self.level == Some(FormatLevel::CHUNKS);
        self.chosen
            .clone()
            .or_else(|| if is_name { Some(cluster_name.to_owned()) } else { self.random.clone() })
    }
}

async fn fetch_id(host: &Host) -> Option<String> {
    let identity = host.client().get_from_any_node("/v1/cluster/identity").await;
    let identity =
        identity.inspect_err(|error| tracing::debug!(%error, "the cluster's id is asked for again")).ok()?;
    let ClusterIdentity { cluster_id } = from_json(&identity)?;
    Some(URL_SAFE_NO_PAD.encode(common::hex::decode(&cluster_id)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An upgrade changes only an id that the operator has neither chosen nor named.
    #[test]
    fn a_name_or_a_choice_outlasts_the_upgrade() {
        let ids = |chosen: Option<&str>, name| {
            [(FormatLevel::CHUNKS, None), (FormatLevel::LATEST, Some("random".to_owned()))].map(
                |(level, random)| {
                    ClusterIdSource { chosen: chosen.map(str::to_owned), random, level: Some(level) }
                        .id(name)
                        .unwrap()
                },
            )
        };
        assert_eq!(ids(None, "flotilla"), ["flotilla", "random"]);
        assert_eq!(ids(None, "orders"), ["orders"; 2]);
        assert_eq!(ids(Some("chosen"), "orders"), ["chosen"; 2]);
    }
}
