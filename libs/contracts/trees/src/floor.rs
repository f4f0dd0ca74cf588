//! The scale of a tree's revision floor. A shard's floor has 15 digits, but Lua's cjson, and so APISIX, writes only 14.

/// A tree that is below this revision stays below it. One that has reached it follows its shard's revision.
pub const SHORT_REVISION_LIMIT: u64 = 100_000_000_000_000;

/// A shard's floor rises this many times as fast as its trees'.
pub const FLOOR_DIVISOR: u64 = 64;

/// Only a damaged record has a higher floor, from which revisions could overflow.
pub const FLOOR_MAX: u64 = 1 << 62;

/// What imports may bring and still be below every floor: 17 trillion revisions.
const IMPORT_ALLOWANCE: u64 = 1 << 44;

/// This tree always follows its shard. Imported zxids and pipelines outrun a scaled floor, and its clients keep all 64 bits.
pub const ZOOKEEPER_TREE: &str = "zookeeper";

/// Whether the tree `name`, which is at `revision`, takes the scaled floor instead of its shard's.
pub fn takes_scaled_floor(name: &str, revision: u64) -> bool {
    name != ZOOKEEPER_TREE && revision < SHORT_REVISION_LIMIT
}

/// The floor of the trees in a shard with this floor. No clock takes it to [`SHORT_REVISION_LIMIT`].
pub const fn scale_shard_floor(shard_floor: u64) -> u64 {
    IMPORT_ALLOWANCE + shard_floor / FLOOR_DIVISOR
}
