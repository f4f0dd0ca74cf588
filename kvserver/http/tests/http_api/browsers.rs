//! Requests that a web page can make a browser send, and requests that other clients can still send.

use crate::Stand;
use crate::wire::Wire;
use kvserver_http::http::Config as HttpConfig;

/// Sends a request as it stands, for those that have no host or another one.
async fn say(stand: &Stand, head: &str) -> crate::wire::Answer {
    let mut wire = Wire::connect(stand.address).await;
    wire.send(format!("{head}\r\n\r\n")).await;
    wire.answer(head.starts_with("HEAD ")).await
}

/// A DNS rebinding request reads and changes nothing, and gets the reason.
#[tokio::test]
async fn dns_rebinding_is_rejected() {
    let stand = Stand::new().await;
    stand.fake.store(b"k", b"secret".to_vec());
    for line in
        ["GET /v1/kv/k", "GET /v1/kv", "GET /v1/status", "DELETE /v1/kv/k", "POST /v1/cluster/rebalance"]
    {
        let head = format!("{line} HTTP/1.1\r\nhost: evil.example:7101\r\norigin: http://evil.example:7101");
        let refused = say(&stand, &head).await;
        assert_eq!((refused.status, &refused.code()[..]), (403, "host_not_allowed"), "{line}");
        assert!(refused.detail().contains("evil.example"), "{refused:?}");
        assert!(refused.detail().contains("http.allowed_hosts"), "{refused:?}");
    }
    assert_eq!(stand.fake.value(b"k").as_deref(), Some(&b"secret"[..]));
    let config = HttpConfig { allowed_hosts: vec!["kv.example.org".into()], ..HttpConfig::default() };
    let stand = Stand::with(config).await;
    assert_eq!(say(&stand, "GET /v1/kv HTTP/1.1\r\nhost: kv.example.org").await.status, 200);
    assert_eq!(say(&stand, "GET /v1/kv HTTP/1.1\r\nhost: evil.example").await.status, 403);
}

/// Cross-site requests without a preflight are rejected without effect, and preflights are not granted.
#[tokio::test]
async fn pages_of_other_sites() {
    let stand = Stand::new().await;
    stand.fake.store(b"k", b"old".to_vec());
    let types = ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x"];
    for kind in types {
        for line in ["POST /v1/kv/k", "POST /v1/batch", "POST /v1/cluster/nodes/1/drain"] {
            for page in
                [("origin", "https://evil.example"), ("origin", "null"), ("sec-fetch-site", "cross-site")]
            {
                let refused = stand.ask(line, &[page, ("content-type", kind)], b"{}").await;
                assert_eq!((refused.status, &refused.code()[..]), (403, "other_site"), "{line} {page:?}");
            }
        }
    }
    for method in ["PUT", "DELETE"] {
        let headers = [("origin", "https://evil.example"), ("access-control-request-method", method)];
        let refused = stand.ask("OPTIONS /v1/kv/k", &headers, b"").await;
        assert_eq!((refused.status, &refused.code()[..]), (403, "other_site"));
        assert!(!refused.headers.iter().any(|(name, _)| name.starts_with("access-control-")), "{refused:?}");
    }
    assert_eq!(stand.fake.value(b"k").as_deref(), Some(&b"old"[..]));
    assert_eq!(stand.fake.calls(), 0);
}

/// Pages that the node serves itself may do everything, and so may programs that are no browsers, with any
/// content type.
#[tokio::test]
async fn same_origin_and_non_browser_requests_pass() {
    let stand = Stand::new().await;
    let own = [("origin", "http://test"), ("sec-fetch-site", "same-origin"), ("sec-fetch-mode", "cors")];
    let form = [("content-type", "application/x-www-form-urlencoded")];
    for headers in [&own[..], &own[..1], &form, &[]] {
        assert_eq!(stand.ask("PUT /v1/kv/k", headers, b"x").await.status, 201);
        assert_eq!(stand.ask("DELETE /v1/kv/k", headers, b"").await.status, 204);
    }
}

/// A request names its host; only load balancers, which ask in HTTP/1.0 whether a node is well, need not.
#[tokio::test]
async fn without_a_host() {
    let stand = Stand::new().await;
    for (head, status) in [
        ("GET /v1/kv HTTP/1.1", 400),
        ("GET /healthz HTTP/1.1", 400),
        ("GET /v1/kv HTTP/1.1\r\nhost: a\r\nhost: b", 400),
        ("GET /v1/kv HTTP/1.0", 400),
        ("GET /v1/kv HTTP/1.0\r\nhost: localhost", 200),
        ("GET /readyz HTTP/1.0", 200),
        ("GET http://127.0.0.1:7101/v1/kv HTTP/1.1\r\nhost: evil.example", 200),
        ("GET http://evil.example/v1/kv HTTP/1.1\r\nhost: localhost", 403),
    ] {
        assert_eq!(say(&stand, head).await.status, status, "{head}");
    }
}

/// A body whose content encoding would be lost is rejected; a body that declares no encoding is accepted, with any content
/// type.
#[tokio::test]
async fn encoded_bodies_are_rejected() {
    let stand = Stand::new().await;
    for method in ["PUT", "POST"] {
        let refused = stand.ask(&format!("{method} /v1/kv/k"), &[("content-encoding", "gzip")], b"x").await;
        assert_eq!((refused.status, &refused.code()[..]), (415, "unsupported_media_type"));
        assert_eq!(refused.header("accept-encoding"), Some("identity"));
        assert!(refused.detail().contains("gzip"), "{refused:?}");
    }
    assert_eq!(stand.fake.calls(), 0);
    let labels = [("content-encoding", "identity"), ("content-type", "image/png")];
    assert_eq!(stand.ask("PUT /v1/kv/k", &labels, b"x").await.status, 201);
    let read = stand.ask("GET /v1/kv/k", &[], b"").await;
    assert_eq!(read.header("content-type"), Some("application/octet-stream"));
    assert_eq!(read.header("x-content-type-options"), Some("nosniff"));
}
