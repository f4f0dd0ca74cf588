//! `GET /v1/chat/socket`: a WebSocket with one JSON object per command or event.

use crate::rooms::{NewChatMessage, RoomStore};
use crate::session::{ChatNotification, ChatSession};
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Extension, State};
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use service_host::{Host, Problem, close_for_cut_off, close_for_shutdown, close_websocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a client may take to identify itself.
const HELLO_TIMEOUT: Duration = Duration::from_secs(30);

/// How often an idle connection is pinged.
const HEARTBEAT: Duration = Duration::from_secs(20);

/// The maximum length of a command, in bytes.
const COMMAND_BYTES_MAX: usize = 64 << 10;

/// A client's command and its arguments.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ChatRequest {
    r#do: String,
    /// Echoed in the reply.
    id: Option<Value>,
    nick: String,
    secret: String,
    room: String,
    /// The last event that the client has; without it, the client receives the recent events.
    after: Option<u64>,
    before: Option<u64>,
    text: String,
    stamp: Option<String>,
    number: u64,
    who: String,
}

pub(crate) async fn upgrade_websocket(
    Extension(rooms): Extension<Arc<RoomStore>>,
    State(host): State<Host>,
    upgrade: WebSocketUpgrade,
) -> Response {
    upgrade.max_message_size(COMMAND_BYTES_MAX).on_upgrade(move |socket| serve_websocket(rooms, host, socket))
}

async fn serve_websocket(rooms: Arc<RoomStore>, host: Host, mut socket: WebSocket) {
    tokio::select! {
        last = run_session(&rooms, &mut socket) => close_websocket(socket, last).await,
        () = host.stopping() => close_for_shutdown(socket).await,
        () = host.cut_off() => close_for_cut_off(socket).await,
    }
}

/// Answers commands and sends events until the connection ends. Returns what the client sent last, if that ended it.
async fn run_session(rooms: &Arc<RoomStore>, socket: &mut WebSocket) -> LastFrame {
    let mut person = match timeout(HELLO_TIMEOUT, await_hello(rooms, socket)).await.ok()? {
        Ok(person) => person,
        Err(frame) => return frame,
    };
    loop {
        let sent = tokio::select! {
            frame = socket.recv() => match frame {
                Some(Ok(Message::Text(text))) => handle_request(&mut person, text.as_str()).await,
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                Some(Ok(Message::Binary(_))) => json!({"error": "commands are text"}),
                frame => return frame,
            },
            notification = person.next_notification() => match notification {
                ChatNotification::Evicted(_) => {
                    socket.send(Message::Text(notification_to_json(&notification).to_string().into())).await.ok()?;
                    socket.send(Message::Close(None)).await.ok()?;
                    return None;
                }
                notification => notification_to_json(&notification),
            },
            () = sleep(HEARTBEAT) => {
                socket.send(Message::Ping(Bytes::new())).await.ok()?;
                continue;
            }
        };
        socket.send(Message::Text(sent.to_string().into())).await.ok()?;
    }
}

/// The frame or error that ended the connection.
type LastFrame = Option<Result<Message, axum::Error>>;

fn wrap_socket_error(error: axum::Error) -> LastFrame {
    Some(Err(error))
}

/// Waits for the client to identify itself: `{"do":"hello","nick":"ann","secret":"…"}`.
async fn await_hello(rooms: &Arc<RoomStore>, socket: &mut WebSocket) -> Result<ChatSession, LastFrame> {
    loop {
        let text = match socket.recv().await {
            Some(Ok(Message::Text(text))) => text,
            Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Binary(_))) => continue,
            frame => return Err(frame),
        };
        let request: ChatRequest = serde_json::from_str(text.as_str()).unwrap_or_default();
        let answer = match request.r#do.as_str() {
            "hello" => {
                // A client without a secret receives a new one.
                let secret = match request.secret.is_empty() {
                    true => format!("{:032x}", rand::random::<u128>()),
                    false => request.secret,
                };
                match ChatSession::new(rooms.clone(), &request.nick, &secret).await {
                    Ok(person) => {
                        let (marks, pairs) = tokio::join!(
                            rooms.read_marks(&person.speaker),
                            rooms.list_private_rooms(&person.speaker)
                        );
                        let welcome = json!({"welcome": request.nick, "secret": secret, "read": marks, "private": pairs,
                            "rooms": rooms.presence.room_sizes()});
                        socket
                            .send(Message::Text(welcome.to_string().into()))
                            .await
                            .map_err(wrap_socket_error)?;
                        return Ok(person);
                    }
                    Err(problem) => json!({"error": problem.to_string(), "id": request.id}),
                }
            }
            _ => {
                json!({"error": "say who you are first: {\"do\":\"hello\",\"nick\":\"ann\"}", "id": request.id})
            }
        };
        socket.send(Message::Text(answer.to_string().into())).await.map_err(wrap_socket_error)?;
    }
}

fn notification_to_json(notification: &ChatNotification) -> Value {
    match notification {
        ChatNotification::Event(event) => json!(**event),
        ChatNotification::Members { room, people } => json!({"here": room, "people": people}),
        ChatNotification::Typing { room, nick } => json!({"typing": room, "who": nick}),
        ChatNotification::Private { room, nick } => json!({"private": room, "who": nick}),
        ChatNotification::Banned { room } => json!({"banned": room}),
        ChatNotification::Evicted(problem) => json!({"error": problem.to_string()}),
    }
}

async fn handle_request(person: &mut ChatSession, text: &str) -> Value {
    let request: ChatRequest = match serde_json::from_str(text) {
        Ok(request) => request,
        Err(error) => return json!({"error": format!("invalid command: {error}")}),
    };
    let id = request.id.clone();
    let mut answer = match execute_request(person, &request).await {
        Ok(answer) => answer,
        Err(problem) => json!({"error": problem.to_string(), "room": request.room}),
    };
    if let Some(id) = id {
        answer["id"] = id;
    }
    answer
}

async fn execute_request(person: &mut ChatSession, request: &ChatRequest) -> Result<Value, Problem> {
    let ChatRequest { room, text, number, who, .. } = request;
    let new_message = |kind| NewChatMessage { kind, text, stamp: request.stamp.as_deref() };
    Ok(match request.r#do.as_str() {
        "join" => {
            person.join_room(room, request.after).await?;
            json!({"joined": room, "topic": person.rooms.read_room_topic(room).await?})
        }
        "leave" => json!({"left": room, "was_in": person.leave_room(room)}),
        "say" => json!({"said": person.post_message(room, new_message("say")).await?, "room": room}),
        "me" => json!({"said": person.post_message(room, new_message("me")).await?, "room": room}),
        "topic" => json!({"said": person.post_message(room, new_message("topic")).await?, "room": room}),
        "tell" => json!({"private": person.send_private_message(who, new_message("say")).await?, "who": who}),
        "edit" => json!({"said": person.edit_message(room, *number, Some(text)).await?, "room": room}),
        "delete" => json!({"said": person.edit_message(room, *number, None).await?, "room": room}),
        "typing" => {
            person.require_membership(room)?;
            person.notify_typing(room);
            json!({"ok": "typing"})
        }
        "read" => {
            person.rooms.mark_read(room, &person.speaker, *number).await?;
            json!({"ok": "read"})
        }
        "history" => {
            person.require_membership(room)?;
            let events = person.rooms.last_events(room, request.before, 50).await?;
            json!({"history": room, "events": events})
        }
        "search" => {
            person.require_membership(room)?;
            json!({"found": room, "events": person.rooms.search_messages(room, text, 50).await?})
        }
        "rooms" => json!({"rooms": person.rooms.presence.room_sizes()}),
        "mute" | "unmute" | "ban" | "unban" => {
            let list = if request.r#do.ends_with("ban") { "banned" } else { "muted" };
            person
                .rooms
                .moderate_user(room, &person.speaker, list, who, !request.r#do.starts_with("un"))
                .await?;
            json!({"ok": request.r#do})
        }
        other => return Err(Problem::bad_request(format!("unknown command: {other:?}"))),
    })
}
