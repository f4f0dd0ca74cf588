//! Reads the nodes' reports. The caller supplies the transport and its timeout.

use crate::map::ControllerMapJson;
use crate::metrics::ScrapedMetrics;
use crate::status::NodeStatus;
use serde::de::DeserializeOwned;

/// Fetches documents from nodes by their HTTP addresses.
pub trait NodeHttpFetcher: Sync {
    /// Why a node gave no usable answer.
    type Error: From<String> + Send;

    /// The body of a successful `GET` of `path`.
    fn get_bytes(
        &self,
        address: &str,
        path: &str,
    ) -> impl Future<Output = Result<Vec<u8>, Self::Error>> + Send;

    /// The JSON document at `path`.
    fn get_json<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
    ) -> impl Future<Output = Result<T, Self::Error>> + Send {
        let malformed = |error| format!("sent a reply that is not a node status: {error}").into();
        async move { serde_json::from_slice(&self.get_bytes(address, path).await?).map_err(malformed) }
    }

    /// The node's status.
    fn fetch_status(&self, address: &str) -> impl Future<Output = Result<NodeStatus, Self::Error>> + Send {
        self.get_json(address, "/v1/status")
    }

    /// The node's metrics, if it answers.
    fn fetch_metrics(&self, address: &str) -> impl Future<Output = Option<ScrapedMetrics>> + Send {
        async move {
            Some(ScrapedMetrics::parse_prometheus_text(&String::from_utf8_lossy(
                &self.get_bytes(address, "/metrics").await.ok()?,
            )))
        }
    }

    /// The map of the first of `addresses` that has one.
    fn fetch_first_map(
        &self,
        addresses: Vec<String>,
    ) -> impl Future<Output = Option<ControllerMapJson>> + Send {
        async move {
            for address in addresses {
                if let Ok(map) = self.get_json(&address, "/v1/cluster/map").await {
                    return Some(map);
                }
            }
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Role;

    /// Parsing tolerates missing and unknown fields, because a cluster may mix releases.
    #[test]
    fn reports_of_other_releases() {
        let status = r#"{"id":1,"cluster":"dev","later":[1],"groups":[{"id":1,"role":"witness","term":3}]}"#;
        let report: NodeStatus = serde_json::from_str(status).unwrap();
        assert_eq!((report.cluster.as_str(), report.groups[0].role), ("dev", Role::Stopped));
        let map =
            r#"{"epoch":7,"shards":4,"shard_runs":[[0,2,1,1],[3,3,1,2]],"nodes":[{"id":1,"http":"a:1"}]}"#;
        let map: ControllerMapJson = serde_json::from_str(map).unwrap();
        assert_eq!((map.shard_map.group_of_shard(3), map.shard_map.group_of_shard(4)), (Some(1), None));
    }

    /// Another program's JSON is neither a status nor a map.
    #[test]
    fn foreign_json_is_refused() {
        assert!(serde_json::from_str::<NodeStatus>("{}").is_err());
        assert!(serde_json::from_str::<ControllerMapJson>("{}").is_err());
    }
}
