//! The stylesheet, the scripts and the icon, embedded in the binary.

use axum::extract::Path;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use service_host::Problem;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::LazyLock;

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLES: &str = concat!(include_str!("../assets/console.css"), include_str!("../assets/components.css"));

/// Name, type and content.
const ASSETS: [(&str, &str, &str); 11] = [
    ("console.css", "text/css; charset=utf-8", STYLES),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    ("actions.js", SCRIPT, include_str!("../assets/actions.js")),
    ("api.js", SCRIPT, include_str!("../assets/api.js")),
    ("console.js", SCRIPT, include_str!("../assets/console.js")),
    ("dialog.js", SCRIPT, include_str!("../assets/dialog.js")),
    ("diff.js", SCRIPT, include_str!("../assets/diff.js")),
    ("fields.js", SCRIPT, include_str!("../assets/fields.js")),
    ("frame.js", SCRIPT, include_str!("../assets/frame.js")),
    ("patch.js", SCRIPT, include_str!("../assets/patch.js")),
    ("refresh.js", SCRIPT, include_str!("../assets/refresh.js")),
];

/// A query with the hash of all assets. Browsers may cache a URL that has it indefinitely.
static VERSION_QUERY: LazyLock<String> =
    LazyLock::new(|| format!("edition={:x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(ASSETS)));

/// Where `name` is served.
pub(crate) fn asset_url(name: &str) -> String {
    format!("/console/{name}?{}", *VERSION_QUERY)
}

/// Scripts import each other without the hash, so browsers must revalidate those URLs.
pub(crate) async fn serve_asset(Path(name): Path<String>, uri: Uri, headers: HeaderMap) -> Response {
    let Some((_, kind, content)) = ASSETS.into_iter().find(|(known, ..)| *known == name) else {
        return Problem::not_found("no such part of the console").into_response();
    };
    let caching =
        if uri.query() == Some(&VERSION_QUERY) { "max-age=31536000, immutable" } else { "no-cache" };
    let tag = format!("\"{}\"", *VERSION_QUERY);
    let validators = [(CACHE_CONTROL, caching), (ETAG, tag.as_str())];
    if headers.get(IF_NONE_MATCH).is_some_and(|cached| *cached == tag) {
        return (StatusCode::NOT_MODIFIED, validators).into_response();
    }
    (validators, [(CONTENT_TYPE, kind)], content).into_response()
}
