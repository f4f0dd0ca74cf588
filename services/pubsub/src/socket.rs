//! `GET /v1/pubsub/socket`: a WebSocket with one JSON object per command or message.

use crate::delivery::SubscriptionEvent;
use crate::request::SubscribeRequest;
use crate::session::PubSubSession;
use crate::topics::{PublishRequest, TopicBroker};
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Extension, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use service_host::{Caller, Host, Problem, close_for_cut_off, close_for_shutdown, close_websocket};
use std::sync::Arc;
use std::time::Duration;

/// How often an idle connection is pinged, so that both sides notice a disconnect.
const HEARTBEAT: Duration = Duration::from_secs(20);

/// The longest command, in bytes. The bus cannot carry a much longer message to other nodes.
const COMMAND_BYTES_MAX: usize = 16 << 20;

/// A command. One of `sub`, `unsub`, `pub`, `req` and `ack` names a topic.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct WebSocketRequest {
    sub: Option<String>,
    unsub: Option<String>,
    r#pub: Option<String>,
    req: Option<String>,
    ack: Option<String>,
    /// Echoed in the reply.
    id: Option<Value>,
    /// Text, or any JSON.
    data: Option<Value>,
    b64: Option<String>,
    reply: Option<String>,
    stamp: Option<String>,
    keep: bool,
    group: Option<String>,
    r#as: Option<String>,
    from: Option<u64>,
    prefetch: Option<usize>,
    number: Option<u64>,
    /// How long `req` waits for a reply, in ms.
    wait: Option<u64>,
}

pub(crate) async fn upgrade_websocket(
    Extension(topics): Extension<Arc<TopicBroker>>,
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    upgrade: WebSocketUpgrade,
) -> Response {
    upgrade
        .max_message_size(COMMAND_BYTES_MAX)
        .on_upgrade(move |socket| serve_websocket(PubSubSession::new(topics, caller), host, socket))
}

async fn serve_websocket(talk: PubSubSession, host: Host, mut socket: WebSocket) {
    tokio::select! {
        last = run_session(talk, &mut socket) => close_websocket(socket, last).await,
        () = host.stopping() => close_for_shutdown(socket).await,
        () = host.cut_off() => close_for_cut_off(socket).await,
    }
}

/// Answers commands and sends messages until the connection ends. Returns what the client sent last, if that ended it.
async fn run_session(
    mut talk: PubSubSession,
    socket: &mut WebSocket,
) -> Option<Result<Message, axum::Error>> {
    loop {
        let sent = tokio::select! {
            frame = socket.recv() => match frame {
                Some(Ok(Message::Text(text))) => handle_request(&mut talk, text.as_str()).await,
                Some(Ok(Message::Binary(bytes))) => handle_request(&mut talk, &String::from_utf8_lossy(&bytes)).await,
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                frame => return frame,
            },
            event = talk.next_event() => event_to_json(event),
            () = tokio::time::sleep(HEARTBEAT) => {
                socket.send(Message::Ping(Bytes::new())).await.ok()?;
                continue;
            }
        };
        socket.send(Message::Text(sent.to_string().into())).await.ok()?;
    }
}

/// Encodes a payload for JSON: as text if it is UTF-8, otherwise as base64.
pub(crate) fn payload_to_json(bytes: &[u8]) -> (&'static str, Value) {
    match std::str::from_utf8(bytes) {
        Ok(text) => ("data", json!(text)),
        Err(_) => ("b64", json!(STANDARD.encode(bytes))),
    }
}

pub(crate) fn event_to_json(event: SubscriptionEvent) -> Value {
    match event {
        SubscriptionEvent::Message { topic, payload, reply, number } => {
            let (name, data) = payload_to_json(&payload);
            let mut shown = json!({"topic": String::from_utf8_lossy(&topic), name: data});
            if !reply.is_empty() {
                shown["reply"] = json!(String::from_utf8_lossy(&reply));
            }
            if number != 0 {
                shown["number"] = json!(number);
            }
            shown
        }
        SubscriptionEvent::Lost { name, count } => json!({"lost": count, "sub": name}),
        SubscriptionEvent::Ended { name, why } => json!({"ended": why, "sub": name}),
    }
}

async fn handle_request(talk: &mut PubSubSession, text: &str) -> Value {
    let request: WebSocketRequest = match serde_json::from_str(text) {
        Ok(request) => request,
        Err(error) => return json!({"error": format!("invalid command: {error}")}),
    };
    let id = request.id.clone();
    let mut answer = match execute_request(talk, request).await {
        Ok(answer) => answer,
        Err(problem) => json!({"error": problem.to_string()}),
    };
    if let Some(id) = id {
        answer["id"] = id;
    }
    answer
}

async fn execute_request(talk: &mut PubSubSession, request: WebSocketRequest) -> Result<Value, Problem> {
    let payload = match (request.data, request.b64) {
        (Some(Value::String(text)), _) => text.into(),
        (Some(data), _) => data.to_string().into(),
        (None, Some(b64)) => {
            let bytes = STANDARD.decode(b64).map_err(|_| Problem::bad_request("b64 must be base64"))?;
            Bytes::from(bytes)
        }
        (None, None) => Bytes::new(),
    };
    match (request.sub, request.unsub, request.r#pub, request.req, request.ack) {
        (Some(name), None, None, None, None) => {
            let wanted = SubscribeRequest {
                name,
                group: request.group,
                subscriber: request.r#as,
                from: request.from,
                prefetch: request.prefetch,
                ends_when_slow: false,
            };
            let name = wanted.name.clone();
            talk.subscribe(wanted).await?;
            Ok(json!({"ok": name}))
        }
        (None, Some(name), None, None, None) => {
            talk.unsubscribe(&name);
            Ok(json!({"ok": name}))
        }
        (None, None, Some(topic), None, None) => {
            let (name, reply) = (topic.clone(), request.reply.unwrap_or_default());
            let publish_request =
                PublishRequest { topic, payload, reply, stamp: request.stamp, retain: request.keep };
            let published = talk.topics.publish(&talk.caller, publish_request).await?;
            let mut answer = json!({"ok": name, "heard": published.heard, "number": published.number});
            if let Some(partition) = published.partition {
                answer["partition"] = json!(partition);
            }
            Ok(answer)
        }
        (None, None, None, Some(topic), None) => {
            let reply_timeout = Duration::from_millis(request.wait.unwrap_or(5_000));
            let (name, data) = payload_to_json(
                &talk.topics.request_reply(&talk.caller, &topic, payload, reply_timeout).await?,
            );
            Ok(json!({"ok": topic, name: data}))
        }
        (None, None, None, None, Some(name)) => {
            let number =
                request.number.ok_or_else(|| Problem::bad_request("ack needs the message's number"))?;
            talk.acknowledge(&name, number).await?;
            Ok(json!({"ok": name}))
        }
        _ => Err(Problem::bad_request("a command has one of sub, unsub, pub, req and ack")),
    }
}
