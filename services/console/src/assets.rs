//! The stylesheet, the script and the icon, embedded in the binary.

use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

/// Name, type and content.
const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("../assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

/// Hash of all assets. It is part of their URLs, so browsers can cache them indefinitely.
static ASSETS_HASH: LazyLock<u64> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    ASSETS.hash(&mut hasher);
    hasher.finish()
});

/// Where `name` is served.
pub(crate) fn asset_url(name: &str) -> String {
    format!("/console/{name}?edition={:x}", *ASSETS_HASH)
}

/// The asset `name`.
pub(crate) fn asset_response(name: &str) -> Option<Response> {
    let (_, kind, content) = ASSETS.into_iter().find(|(known, ..)| *known == name)?;
    Some(([(CONTENT_TYPE, kind), (CACHE_CONTROL, "max-age=31536000, immutable")], content).into_response())
}
