//! What nodes write of themselves: in the spaces of services which of them does a task and where it hears gossip, among the
//! tokens who they are. It is there in a cluster that is new, and false in any other.

use crate::services;
use client::{Client, Range};
use proto::Consistency;
use service_cli::Failure;
use service_host::CLOCK_SPACE;
use std::collections::BTreeSet;

/// How the keys begin.
const OWN: [&[u8]; 2] = [b"tasks/", b"gossip/"];

/// There are no more of them in a space than this.
const OWN_MAX: u32 = 1_000;

/// See the [module](self).
pub(super) struct Own(BTreeSet<&'static str>);

impl Own {
    pub(super) fn new() -> Self {
        Self(services::all().iter().map(|service| service.name()).collect())
    }

    /// Whether a key of a space says only what a node says of itself.
    pub(super) fn has(&self, space: &str, key: &[u8]) -> bool {
        match space {
            access::SPACE => kvserver::is_node_token(key),
            // Its key is restored apart from the others.
            CLOCK_SPACE => true,
            _ => self.0.contains(space) && OWN.iter().any(|own| key.starts_with(own)),
        }
    }

    /// Whether a space holds nothing else. All groups have to say so: one that does not answer may hold keys.
    ///
    /// # Errors
    /// Where it cannot be looked into.
    pub(super) async fn is_all_of(&self, client: &Client, space: &str) -> Result<bool, Failure> {
        let range = Range { page_records: OWN_MAX, ..Range::default() };
        let client = client.space(space).with_consistency(Consistency::Linearizable);
        let page = client.scan(range).next_page().await;
        let page = page.map_err(|error| {
            Failure::Failed(format!("it is not known whether the space {space} holds keys: {error}"))
        })?;
        Ok(page.is_none_or(|page| {
            page.cursor.is_none() && page.records.iter().all(|record| self.has(space, &record.key))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What nodes say of themselves is known by its place, and what others keep beside it is theirs.
    #[test]
    fn nodes_own_little() {
        let own = Own::new();
        for (space, key, is_own) in [
            ("redis", "tasks/run", true),
            ("redis", "jobs/nightly", false),
            ("default", "tasks/run", false),
            ("access", "{tokens}/node-3", true),
            ("access", "{tokens}/app", false),
            ("access", "audit/0000000001", false),
            ("default", "{tokens}/node-3", false),
        ] {
            assert_eq!(own.has(space, key.as_bytes()), is_own, "{space} {key}");
        }
    }
}
