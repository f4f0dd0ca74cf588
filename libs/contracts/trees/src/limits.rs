//! The limits on a tree's keys, values, transactions and history.

/// The longest key. Twice this fits a record's key.
pub const KEY_BYTES_MAX: usize = 8_000;

/// The longest value.
pub const VALUE_BYTES_MAX: usize = 3 << 19;

/// The most instructions in a transaction, and items in a load.
pub const INSTRUCTIONS_MAX: usize = 1 << 14;

/// How long compacted history stays readable for requests that are under way.
pub const PURGE_DELAY_MS: u64 = 30_000;

/// How long a new tree keeps its history.
pub const RETENTION_MS_DEFAULT: u64 = 3_600_000;
