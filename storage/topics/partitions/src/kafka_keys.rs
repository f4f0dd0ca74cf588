//! Where the Kafka service stores its consumer groups.

/// The protected space of Kafka's consumer groups and transactions.
pub const KAFKA_SPACE: &str = "flotilla-kafka";

/// The prefix of the groups' records in [`KAFKA_SPACE`].
pub const KAFKA_GROUPS: &str = "groups/";

/// A group's key under `prefix` in [`KAFKA_SPACE`], in the shard of its offsets.
pub fn kafka_group_key(prefix: &str, group: &str) -> String {
    let offsets = client::log::group_offsets_prefix(group);
    format!("{prefix}{{{}}}", String::from_utf8_lossy(proto::hashed_part(offsets.as_bytes())))
}
