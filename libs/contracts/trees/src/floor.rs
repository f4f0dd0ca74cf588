//! The scale of a tree's revision floor. A shard's floor has 15 digits, but Lua's cjson, and so APISIX, writes only 14.

/// A tree that is below this revision stays below it. One that has reached it follows its shard's revision.
pub const SHORT_REVISION_LIMIT: u64 = 100_000_000_000_000;

/// A shard's floor rises this many times as fast as its trees'.
pub const FLOOR_DIVISOR: u64 = 128;

/// Only a damaged record has a higher floor, from which revisions could overflow.
pub const FLOOR_MAX: u64 = 1 << 62;

/// What imports may bring and still be below every floor: the zxids of 8,192 epochs.
const IMPORT_ALLOWANCE: u64 = 1 << 45;

/// The floor of the trees in a shard with this floor. It is below [`SHORT_REVISION_LIMIT`] even for the highest.
pub const fn scale_shard_floor(shard_floor: u64) -> u64 {
    IMPORT_ALLOWANCE + shard_floor / FLOOR_DIVISOR
}
