//! HTTP headers that nodes and our own programs agree on.

/// flotilla's own clients send this header, with any value, and may then use any host name for a node. A web page cannot
/// send it, because browsers reserve headers that start with `sec-`.
pub const PROGRAM_HEADER: &str = "sec-flotilla";

/// `flotilla restore` sends this header, with any value. While a restore is unfinished, it exempts an admin's request from the limits
/// and the access mode of spaces. With it, `/readyz` ignores that the cluster is [offline](crate::CLIENTS_PAUSE).
pub const RESTORE_HEADER: &str = "sec-flotilla-restore";
