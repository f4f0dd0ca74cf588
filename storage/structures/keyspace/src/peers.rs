//! Requests to the service's routes at the other nodes.

use bytes::Bytes;
use client::{Error, Request};
use futures_util::future::join_all;
use service_host::Host;
use std::time::Duration;
use tokio::time::timeout;

/// Posts to a route at all other nodes, and returns the responses of those that succeed within `limit`.
pub(crate) async fn post_to_peers(host: &Host, route: &str, body: Bytes, limit: Duration) -> Vec<Bytes> {
    let mut nodes =
        fetch_or_cached(host.nodes(), limit, || host.client().cached_cluster().nodes.clone()).await;
    nodes.retain(|node| node.id != host.node());
    let (path, transport) = (format!("/v1/{}/{route}", host.name()), host.transport());
    let mut posts = Vec::new();
    for node in &nodes {
        let (body, request_id) = (Some(body.clone()), rand::random());
        let request = Request { address: &node.http, path: &path, body, request_id, timeout: limit };
        posts.push(timeout(limit, transport.send(request)));
    }
    let responses = join_all(posts).await.into_iter().flatten().flatten();
    responses.filter(|response| matches!(response.status, 200 | 204)).map(|response| response.body).collect()
}

/// The fetch may go to a paused node, which must not hide the others.
async fn fetch_or_cached<T>(
    fetch: impl Future<Output = Result<T, Error>>,
    limit: Duration,
    cached: impl FnOnce() -> T,
) -> T {
    timeout(limit, fetch).await.ok().and_then(Result::ok).unwrap_or_else(cached)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    /// A fetch that hangs or fails leaves the known nodes to ask.
    #[tokio::test(start_paused = true)]
    async fn a_slow_fetch_hides_no_peer() {
        let (limit, cached) = (Duration::from_secs(1), || "cached");
        assert_eq!(fetch_or_cached(ready(Ok("fresh")), limit, cached).await, "fresh");
        assert_eq!(fetch_or_cached(ready(Err(Error::NotFound)), limit, cached).await, "cached");
        assert_eq!(fetch_or_cached(pending(), limit, cached).await, "cached");
    }
}
