//! What all recipes use unless their caller says otherwise.

use crate::{Client, Consistency};
use std::time::Duration;

/// For how long a holder that is not heard from keeps what it holds, unless it says otherwise.
pub const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// The name of this process, as others see it where it holds something: its host's and its id.
pub fn whoami() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
    let host = host.map_or_else(|_| "unknown".to_owned(), |host| host.trim().to_owned());
    format!("{host}:{}", std::process::id())
}

/// The same client with linearizable reads.
pub(super) fn fresh(client: &Client) -> Client {
    client.with_consistency(Consistency::Linearizable)
}
