//! Upstreams that an operator has drained: one empty key each, `{balancer}/drained/["POOL","ADDRESS"]`.
//!
//! Drains are not part of the configuration, so that a deployment or a rollback sends no traffic to a machine under maintenance.

use client::Record;
use service_recipes::{from_json, to_json};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const DRAINED: &str = "{balancer}/drained/";

/// Addresses by the name of their pool.
pub(crate) type DrainedUpstreams = BTreeMap<String, BTreeSet<String>>;

pub(crate) fn drain_key(pool: &str, address: &str) -> String {
    format!("{DRAINED}{}", to_json(&(pool, address)))
}

/// The pool and the address.
pub(crate) fn parse_drain(record: &Record) -> Option<(String, String)> {
    from_json(record.key.strip_prefix(DRAINED.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key is a stored format.
    #[test]
    fn keys_are_stable() {
        assert_eq!(drain_key("a/b", "[::1]:80"), r#"{balancer}/drained/["a/b","[::1]:80"]"#);
    }
}
