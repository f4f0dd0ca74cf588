//! HTTP headers that nodes and our own programs agree on.

/// flotilla's own clients send this header, with any value, and may then use any host name for a node. A web page cannot
/// send it, because browsers reserve headers that start with `sec-`.
pub const PROGRAM_HEADER: &str = "sec-flotilla";
