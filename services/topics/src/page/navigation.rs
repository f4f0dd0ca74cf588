//! The URLs of the Topics page.

use service_host::ConsolePageRequest;
use service_host::html::url_encode;

pub(super) const PATH: &str = "/topics";

pub(super) fn topic_url(name: &str) -> String {
    format!("{PATH}?topic={}", url_encode(name))
}

/// A query parameter, unless it is empty.
pub(super) fn parameter<'a>(request: &'a ConsolePageRequest, name: &str) -> Option<&'a str> {
    request.query.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}
