//! The stored records of the members that send heartbeats.

use crate::heartbeats::HeartbeatStats;
use client::{Client, Error, Range};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The prefix of the heartbeat senders' keys.
pub(crate) const MEMBERS_PREFIX: &str = "heard/";

/// A member that sends heartbeats.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Member")]
pub struct HeartbeatMemberRecord {
    /// The node that last received its heartbeat.
    pub node: u64,
    /// That node's statistics.
    #[serde(flatten)]
    pub heard: HeartbeatStats,
}

/// Lists the members whose heartbeats arrive.
pub(crate) async fn list_members(client: &Client) -> Result<Vec<(String, HeartbeatMemberRecord)>, Error> {
    let records = client.scan(Range::prefix(MEMBERS_PREFIX)).collect(usize::MAX).await?;
    let noted = records.iter().filter_map(|record| {
        let id = String::from_utf8_lossy(&record.key[MEMBERS_PREFIX.len()..]).into_owned();
        Some((id, serde_json::from_slice(&record.value).ok()?))
    });
    Ok(noted.collect())
}
