//! Probes, and how a node that is cut off treats gRPC's clients.

use embedded_node::grpc::{connect, frame, start_call, unary};
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use serde_json::json;
use test_support::in_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const CHECK: &str = "/grpc.health.v1.Health/Check";
const SERVING: &[u8] = b"\x08\x01";
const NOT_SERVING: &[u8] = b"\x08\x02";

/// An alarm fails `/health` unless it is excluded, but not the probes that decide whether clients reach the node.
#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_is_unhealthy() {
    let (node, gateway) = super::start(&[]).await;
    gateway.call("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 7})).await;
    for path in ["/health", "/health?serializable=true"] {
        let (status, body) = gateway.http(&format!("GET {path}"), "").await;
        assert!(status == 503 && body.contains("ALARM NOSPACE"), "{path}: {body}");
    }
    for path in ["/health?exclude=NOSPACE&serializable=true", "/readyz", "/livez"] {
        assert_eq!(gateway.http(&format!("GET {path}"), "").await.0, 200, "{path}");
    }
    for (path, text) in [
        ("/readyz?verbose&exclude=data_corruption", "[+]serializable_read ok\n[+]linearizable_read ok\nok\n"),
        ("/readyz/data_corruption?verbose=true", "[+]data_corruption ok\nok\n"),
        ("/livez/serializable_read", "ok\n"),
    ] {
        assert_eq!(gateway.http(&format!("GET {path}"), "").await, (200, text.to_owned()));
    }
    assert_eq!(
        gateway.call("maintenance/status", json!({})).await["errors"],
        json!(["memberID:7 alarm:NOSPACE "])
    );
    let sender = connect(&node.address).await;
    assert_eq!(unary(&sender, CHECK, None, b"").await.unwrap(), SERVING);
    assert_eq!(unary(&sender, CHECK, None, b"\x0a\x06health").await.unwrap(), NOT_SERVING);
    assert_eq!(unary(&sender, CHECK, None, b"\x0a\x01x").await.unwrap_err().0, 5);
}

/// A write at a node that is cut off is declared as not run, and its client cannot come straight back. Probes get their answers.
#[tokio::test(flavor = "multi_thread")]
async fn a_cut_off_node_serves_only_probes() {
    let (node, gateway) = super::start(&[]).await;
    node.set_cut_off(true);
    let sender = connect(&node.address).await;
    assert_eq!(unary(&sender, CHECK, None, b"").await.unwrap(), NOT_SERVING);
    let status = unary(&sender, "/etcdserverpb.Maintenance/Status", None, b"").await.unwrap();
    assert!(String::from_utf8_lossy(&status).contains("etcdserver: no leader"));
    let put = start_call(&sender, "/etcdserverpb.KV/Put", frame(b"\x0a\x01k")).await;
    let error = in_time(put).await.unwrap_err();
    assert!(error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR), "{error}");

    let mut returning = TcpStream::connect(&node.address).await.unwrap();
    returning.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    assert!(in_time(returning.read_u8()).await.is_err(), "the node begins no handshake");

    let sender = connect(&node.address).await;
    let watch = start_call(&sender, "/grpc.health.v1.Health/Watch", frame(b"")).await;
    let mut statuses = in_time(watch).await.unwrap().into_body();
    assert_eq!(in_time(statuses.data()).await.unwrap().unwrap(), frame(NOT_SERVING));
    node.set_cut_off(false);
    assert_eq!(in_time(statuses.data()).await.unwrap().unwrap(), frame(SERVING));
    assert!(gateway.read_all().await["kvs"].is_null());
}

/// Where tokens are required, a scraper without one gets 401.
#[tokio::test(flavor = "multi_thread")]
async fn metrics_need_credentials() {
    let options = EmbeddedNodeOptions { requires_tokens: true, ..EmbeddedNodeOptions::default() };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    let mut gateway = node.gateway();
    gateway.read_all().await;
    assert_eq!(gateway.http("GET /metrics", "").await.0, 200);
    gateway.token = None;
    assert_eq!(gateway.http("GET /metrics", "").await.0, 401);
}
