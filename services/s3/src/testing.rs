//! What the crate's tests share.

use axum::http::{HeaderMap, HeaderName};

/// Parses lines of the form `name: value`.
pub(crate) fn header_map(lines: &str) -> HeaderMap {
    let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
    pairs.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())).collect()
}
