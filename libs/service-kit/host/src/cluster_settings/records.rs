//! The keys of [`SETTINGS_SPACE`]. They are a stored format, and their tag puts them in one shard.
//!
//! | Key | Value, in JSON |
//! |---|---|
//! | `{settings}/cluster/NAME` | the cluster's value, or `null` |
//! | `{settings}/restored/NAME` | the value of the cluster that restored data comes from |
//! | `{settings}/node/ID` | a node's report: an object of values by name, with `null` where the node has no say |
//!
//! A value is unknown if the node's report lacks it. An unreadable value counts as no limit, and an unreadable report as empty.

use crate::automation::Automation;
use bytes::Bytes;
use client::{Client, Consistency, WritePrecondition};
use proto::{Error, IntoError, NodeId};
use service_recipes::{from_json, scan_prefix};
use std::collections::BTreeMap;

/// The protected space of the cluster-wide settings.
pub const SETTINGS_SPACE: &str = "flotilla-settings";

pub(super) const ROOT: &str = "{settings}/";

/// Retention by the cluster-wide settings: of logs, metrics, transfers and consumer groups.
pub const SETTINGS_RETENTION: Automation = Automation::new("retention", SETTINGS_SPACE, ROOT)
    .described_by(describe_setting)
    .deleting_in(SETTINGS_SPACE)
    .with_fallback(NODE_SETTINGS);

const NODE_SETTINGS: &str = "the settings of the nodes";

/// The value that keeps everything.
pub(super) const UNLIMITED: u64 = 0;

/// Stands for a cluster's value that is not set. A cluster that refuses new data can still change a key that exists.
pub(super) const UNSET: &str = "null";

/// A node's values by name.
pub(super) type NodeReport = BTreeMap<String, Option<u64>>;

#[derive(Debug, Default)]
pub(super) struct StoredSettings {
    pub(super) cluster: BTreeMap<String, u64>,
    pub(super) restored: BTreeMap<String, u64>,
    pub(super) reports: BTreeMap<NodeId, NodeReport>,
    /// For each key, the condition that it is unchanged. Empty for a backup.
    conditions: BTreeMap<Bytes, WritePrecondition>,
}

fn describe_setting(key: &str, value: &[u8]) -> Option<String> {
    match key.split_once('/')? {
        ("node", _) => Some(NODE_SETTINGS.to_owned()),
        (_, name) => Some(format!("{name} = {}", from_json::<u64>(value)?)),
    }
}

pub(super) fn cluster_key(name: &str) -> String {
    format!("{ROOT}cluster/{name}")
}

pub(super) fn restored_key(name: &str) -> String {
    format!("{ROOT}restored/{name}")
}

pub(super) fn report_key(NodeId(id): NodeId) -> String {
    format!("{ROOT}node/{id}")
}

impl StoredSettings {
    /// Empty if the space does not exist and `client` does not create it.
    pub(super) async fn read(client: &Client, consistency: Consistency) -> Result<Self, Error> {
        let client = client.space(SETTINGS_SPACE).with_consistency(consistency);
        let mut stored = Self::default();
        for record in scan_prefix(&client, ROOT).await.map_err(IntoError::into_error)? {
            let unchanged = WritePrecondition::Exactly { version: record.version, revision: record.revision };
            stored.add(&record.key, &record.value);
            stored.conditions.insert(record.key, unchanged);
        }
        Ok(stored)
    }

    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        let number = || from_json(value).unwrap_or(UNLIMITED);
        match str::from_utf8(key).ok().and_then(|key| key.strip_prefix(ROOT)?.split_once('/')) {
            Some(("cluster", _)) if value == UNSET.as_bytes() => {}
            Some(("cluster", name)) => self.cluster.extend([(name.to_owned(), number())]),
            Some(("restored", name)) => self.restored.extend([(name.to_owned(), number())]),
            Some(("node", id)) => self
                .reports
                .extend(id.parse().ok().map(NodeId).map(|id| (id, from_json(value).unwrap_or_default()))),
            _ => {}
        }
    }

    pub(super) fn cluster_value(&self, name: &str) -> Option<u64> {
        self.cluster.get(name).copied()
    }

    pub(super) fn restored_value(&self, name: &str) -> Option<u64> {
        self.restored.get(name).copied()
    }

    /// The condition that `key` is as it was read.
    pub(super) fn unchanged(&self, key: &str) -> WritePrecondition {
        self.conditions.get(key.as_bytes()).copied().unwrap_or(WritePrecondition::Absent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys and values keep their meaning, and a damaged one never shortens retention.
    #[test]
    fn golden_records() {
        let mut stored = StoredSettings::default();
        for (key, golden, value) in [
            (cluster_key("a"), "{settings}/cluster/a", "7"),
            (cluster_key("b"), "{settings}/cluster/b", "seven"),
            (cluster_key("c"), "{settings}/cluster/c", "null"),
            (restored_key("a"), "{settings}/restored/a", "9"),
            (report_key(NodeId(2)), "{settings}/node/2", r#"{"a":3,"b":null}"#),
            (report_key(NodeId(3)), "{settings}/node/3", "{"),
        ] {
            assert_eq!(key, golden);
            stored.add(key.as_bytes(), value.as_bytes());
        }
        assert_eq!([stored.cluster_value("a"), stored.cluster_value("b")], [Some(7), Some(UNLIMITED)]);
        assert_eq!(stored.cluster_value("c"), None);
        assert_eq!(stored.restored_value("a"), Some(9));
        assert_eq!(stored.reports[&NodeId(2)], [("a".into(), Some(3)), ("b".into(), None)].into());
        assert_eq!(stored.reports[&NodeId(3)], NodeReport::new());
    }
}
