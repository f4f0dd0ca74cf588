//! This machine's wall clock, for times that users give or read. No lock or lease depends on it.

use std::time::{SystemTime, UNIX_EPOCH};

/// The time, in ms since 1970.
#[expect(clippy::disallowed_methods, reason = "people go by the wall clock")]
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
