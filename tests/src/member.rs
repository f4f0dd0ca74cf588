//! The flags that make a server a member of a cluster.

use std::path::Path;

/// A node's id and addresses.
#[derive(Clone, Debug)]
pub struct Member {
    /// From 1.
    pub id: u64,
    /// Where other nodes reach it.
    pub peer: String,
    /// Where clients reach it.
    pub http: String,
}

impl Member {
    /// The setting that lists a cluster's initial members.
    pub fn list(members: &[Self]) -> String {
        let entries = members.iter().map(|Self { id, peer, http }| format!("{id}={peer}/{http}"));
        format!("members={}", Vec::from_iter(entries).join(","))
    }

    /// The flags of this member's server, with its data in `data`. The further `settings` may override its own.
    pub fn flags(&self, data: &Path, settings: impl IntoIterator<Item = String>) -> Vec<String> {
        let own = [
            format!("node={}", self.id),
            format!("data={}", data.display()),
            format!("peer_listen={}", self.peer),
            format!("http_listen={}", self.http),
        ];
        own.into_iter().chain(settings).flat_map(|setting| ["--set".to_owned(), setting]).collect()
    }
}
