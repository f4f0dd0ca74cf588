//! The defaults that all recipes share.

use crate::{Client, Consistency};
use std::time::Duration;

/// The default lease TTL: how long a holder keeps its claim without a renewal.
pub const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// This process's default holder name, `host:pid`.
pub fn default_holder_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
    let host = host.map_or_else(|_| "unknown".to_owned(), |host| host.trim().to_owned());
    format!("{host}:{}", std::process::id())
}

/// The same client with linearizable reads.
pub(super) fn linearizable_client(client: &Client) -> Client {
    client.with_consistency(Consistency::Linearizable)
}
