//! Clients that log in with a certificate.

use embedded_node::grpc::{handshake, unary};
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};

/// Where tokens are required, a client needs a certificate or a token.
#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_replaces_a_token() {
    let options =
        EmbeddedNodeOptions { requires_tokens: true, has_tls: true, ..EmbeddedNodeOptions::default() };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    node.gateway().read_all().await;
    for (name, token) in [(Some("app"), None), (None, node.admin_token.as_deref()), (None, None)] {
        let sender = handshake(node.connect_tls(name).await).await;
        let put = unary(&sender, "/etcdserverpb.KV/Put", token, b"\x0a\x01k").await;
        assert_eq!(put.is_ok(), name.or(token).is_some(), "{name:?}: {put:?}");
    }
}
