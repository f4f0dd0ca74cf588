//! Requests and connections that are open when their token is revoked or expires.

use crate::Stand;
use crate::access::{authenticator, records, token};
use crate::mounted::{SWITCH, echo, open};
use crate::wire::Wire;
use ::access::Authenticator;
use axum::Router;
use axum::body::Body;
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::stream;
use kvserver_http::http::HttpServerDependencies;
use std::convert::Infallible;
use std::sync::Arc;

/// When all tokens of these tests expire.
const UNTIL_MS: u64 = 10;

/// The two ways in which a token ends: revocation and expiry.
const ENDINGS: [fn(&Authenticator); 2] =
    [|tokens| tokens.learn([], 0), |tokens| assert_eq!(tokens.expire(UNTIL_MS), None)];

fn restore(tokens: &Authenticator) {
    let mut records = records();
    records.iter_mut().for_each(|(_, record)| record.secrets[0].until_ms = Some(UNTIL_MS));
    tokens.learn(records, 0);
}

async fn stand(router: Router) -> (Stand, Arc<Authenticator>) {
    let tokens = authenticator();
    let beside = HttpServerDependencies {
        mounted: Some(router),
        authenticator: Arc::clone(&tokens),
        ..HttpServerDependencies::default()
    };
    (Stand::beside(beside).await, tokens)
}

/// A request whose token ends while its body arrives is refused and has no effect, whether or not the rest of the body comes.
#[tokio::test]
async fn bodies_end_with_their_token() {
    let (stand, tokens) = stand(Router::new().route("/upload", post(async |body: Bytes| body))).await;
    stand.fake.bear();
    let bearer = format!("Bearer {}", token("admin").reveal());
    let headers =
        [("authorization", &*bearer), ("content-type", "application/json"), ("expect", "100-continue")];
    for (line, body) in [
        ("PUT /v1/kv/k", "value"),
        ("POST /v1/spaces/s/kv/k", "value"),
        ("POST /v1/batch", r#"{"operations":[{"op":"put","key":"k","value":"v"}]}"#),
        ("POST /v1/txn", r#"{"then":[{"op":"put","key":"k","value":"v"}]}"#),
        ("POST /v1/sequences/k", "value"),
        ("POST /v1/sequences", r#"{"prefix":"k","last":7}"#),
        ("POST /v1/tokens", r#"{"name":"successor","role":"admin"}"#),
        ("POST /v1/spaces", r#"{"name":"billing"}"#),
        ("POST /upload", "value"),
    ] {
        let request = Wire::request(line, &headers, body.as_bytes());
        let (start, last_byte) = request.split_at(request.len() - 1);
        for (end, rest) in ENDINGS.into_iter().flat_map(|end| [(end, last_byte), (end, &[])]) {
            restore(&tokens);
            let mut wire = Wire::connect(stand.address).await;
            wire.send(start).await;
            // The server has accepted the token and reads the body.
            assert_eq!(wire.answer(false).await.status, 100, "{line}");
            end(&tokens);
            wire.send(rest).await;
            assert_eq!(wire.answer(false).await.status, 401, "{line}");
        }
    }
    assert_eq!((stand.fake.calls(), stand.fake.keys().len()), (0, 0));
}

/// Watches, a service's events and upgraded connections end with their token, although they have nothing to send.
#[tokio::test]
async fn streams_end_with_their_token() {
    let silent = async || Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
    let (stand, tokens) = stand(Router::new().route("/events", get(silent)).route("/echo", get(echo))).await;
    let bearer = format!("Bearer {}", token("app").reveal());
    let headers = [("authorization", &*bearer), SWITCH[0], SWITCH[1]];
    for end in ENDINGS {
        restore(&tokens);
        let (mut watch, watch_head) = open(&stand, "GET /v1/watch?key=app/1", &headers[..1]).await;
        let (events, events_head) = open(&stand, "GET /events", &headers[..1]).await;
        let (mut socket, socket_head) = open(&stand, "GET /echo", &headers).await;
        assert_eq!(
            [watch_head, events_head, socket_head].map(|head| head[9..12].to_owned()),
            ["200", "200", "101"]
        );
        watch.until("data: {}\n\n\r\n").await;
        end(&tokens);
        // Without a last chunk.
        for mut stream in [watch, events] {
            stream.closed().await;
        }
        socket.closed().await;
    }
}

/// A new token's lifetime and the check for the last admin use the corrected clock.
#[tokio::test]
async fn tokens_use_the_corrected_clock() {
    const DAY_MS: u64 = 86_400_000;
    let (stand, tokens) = stand(Router::new()).await;
    stand.fake.bear();
    let create = async |body: &str| {
        let created = stand.ask_as("admin", "POST /v1/tokens", body.as_bytes()).await.json();
        created["about"]["created_ms"].as_u64().unwrap()
    };
    let local_ms = create(r#"{"name":"lasting","role":"admin"}"#).await;
    tokens.set_clock_offset(-10 * DAY_MS as i64);
    let corrected_ms = create(r#"{"name":"brief","role":"admin","lasts_ms":86400000}"#).await;
    assert!(corrected_ms.abs_diff(local_ms - 10 * DAY_MS) < DAY_MS / 24, "{local_ms} {corrected_ms}");
    let revoke = async || stand.ask_as("admin", "DELETE /v1/tokens/lasting", b"").await.status;
    tokens.set_clock_offset(0);
    assert_eq!(revoke().await, 409, "the other admin's token has expired");
    tokens.set_clock_offset(-10 * DAY_MS as i64);
    assert_eq!(revoke().await, 204);
}
