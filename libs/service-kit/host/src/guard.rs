//! The cross-site request check of HTTP listeners.

use axum::http::request::Parts;
use futures_util::future::BoxFuture;

/// Rejects, with a reason, a request that a browser may have been tricked into sending.
pub type Guard = dyn for<'a> Fn(&'a Parts) -> BoxFuture<'a, Result<(), String>> + Send + Sync;
