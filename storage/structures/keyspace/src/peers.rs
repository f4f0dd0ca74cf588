//! Requests to the service's routes at the other nodes.

use bytes::Bytes;
use client::Request;
use futures_util::future::join_all;
use service_host::Host;
use std::time::Duration;
use tokio::time::timeout;

/// Posts to a route at all other nodes, and returns the responses of those that succeed within `limit`.
pub(crate) async fn post_to_peers(host: &Host, route: &str, body: Bytes, limit: Duration) -> Vec<Bytes> {
    let mut nodes = timeout(limit, host.nodes()).await.ok().and_then(Result::ok).unwrap_or_default();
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
