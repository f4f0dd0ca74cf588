//! Keys that nodes write about themselves: task ownership and gossip addresses in the services' spaces, node tokens, and
//! the placement of chunks. Even a new cluster has them, and they are wrong in any other cluster.

use crate::error::{Error, Result};
use client::{Client, Range};
use proto::Consistency;
use service_host::{CLOCK_SPACE, chunks};
use std::collections::BTreeSet;

/// The keys' prefixes.
const NODE_KEY_PREFIXES: [&[u8]; 2] = [access::TASK_CLAIM_PREFIX.as_bytes(), b"gossip/"];

/// Upper bound on such keys per space.
const NODE_KEYS_MAX: u32 = 1_000;

/// Recognises the keys that nodes write about themselves.
pub(crate) struct NodeKeyFilter(BTreeSet<&'static str>);

impl NodeKeyFilter {
    pub(crate) fn new() -> Self {
        let services = service_catalog::all_services();
        Self(
            services.iter().filter(|service| service.has_node_keys()).map(|service| service.name()).collect(),
        )
    }

    /// Whether a key only describes a node.
    pub(crate) fn is_node_key(&self, space: &str, key: &[u8]) -> bool {
        match space {
            // The sealed signing key is restored only together with the key itself, and a cluster keeps its own recovery key.
            access::SPACE => {
                let of_recovery =
                    [kvserver::SEALED_SIGNING_KEY, kvserver::RECOVERY_PUBLIC_KEY].map(str::as_bytes);
                kvserver::is_node_token(key) || of_recovery.contains(&key)
            }
            // Its key is restored apart from the others.
            CLOCK_SPACE => true,
            // The first request to the etcd endpoint creates its tree, even a health check.
            trees::SPACE => trees::layout::TreeRoot::parse(key).is_some(),
            chunks::SPACE => key.starts_with(b"nodes/"),
            // Running workers register here, such as those of `flotilla dev`.
            "work" if key.starts_with(b"workers/") => true,
            _ => self.0.contains(space) && NODE_KEY_PREFIXES.iter().any(|own| key.starts_with(own)),
        }
    }

    /// Whether a space holds only such keys. All groups must respond, since a silent one may hold others.
    ///
    /// # Errors
    /// If the scan fails.
    pub(crate) async fn has_only_node_keys(&self, client: &Client, space: &str) -> Result<bool> {
        let range = Range { page_records: NODE_KEYS_MAX, ..Range::default() };
        let client = client.space(space).with_consistency(Consistency::Linearizable);
        // A lost value must not keep a restore from replacing it.
        let page = client.scan(range).keys_only().next_page().await;
        let page = page.map_err(|error| {
            Error::Failed(format!("it is not known whether the space {space} holds keys: {error}"))
        })?;
        Ok(page.is_none_or(|page| {
            page.cursor.is_none() && page.records.iter().all(|record| self.is_node_key(space, &record.key))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node keys are recognised by space and prefix; other keys are not.
    #[test]
    fn nodes_own_little() {
        let own = NodeKeyFilter::new();
        for (space, key, is_own) in [
            ("redis", "tasks/run", true),
            ("redis", "jobs/nightly", false),
            ("work", "workers/n1", true),
            ("work", "jobs/{a}", false),
            ("default", "tasks/run", false),
            ("topics", "tasks/run", false),
            ("kafka", "tasks/run", false),
            ("access", "{tokens}/node-3", true),
            ("access", "{tokens}/app", false),
            ("access", "audit/0000000001", false),
            ("default", "{tokens}/node-3", false),
        ] {
            assert_eq!(own.is_node_key(space, key.as_bytes()), is_own, "{space} {key}");
        }
    }
}
