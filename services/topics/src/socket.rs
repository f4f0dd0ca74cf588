//! Follows a topic over a WebSocket. The node sends one page per message, an empty one first; a failure is its last message.
//! The client sends nothing, and resumes with `from` set to the last page's `next`.

use crate::consume::{FollowQuery, PAGE_RECORDS_DEFAULT, encode_page, problem_to_json};
use crate::cursor::TopicCursor;
use axum::Extension;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::extract::{Path, Query, State};
use axum::response::Response;
use bytes::Bytes;
use service_host::{
    BudgetHolder, Caller, Host, Problem, close_for_cut_off, close_for_shutdown, close_websocket,
};
use std::pin::pin;
use std::time::Duration;
use tokio::time::sleep;

/// How often an idle connection is pinged, so that both sides notice a disconnect.
const HEARTBEAT: Duration = Duration::from_secs(20);

/// Pages are small, because a socket's buffer keeps the size of its largest message.
const PAGE_BYTES: usize = 128 << 10;

/// The client has only control frames to send.
const INPUT_BYTES_MAX: usize = 4 << 10;

pub(crate) async fn upgrade(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Extension(holder): Extension<BudgetHolder>,
    Path(name): Path<String>,
    Query(query): Query<FollowQuery>,
    upgrade: WebSocketUpgrade,
) -> Result<Response, Problem> {
    let cursor = query.open_cursor(&host, &caller, &holder, &name).await?;
    let upgrade = upgrade
        .read_buffer_size(INPUT_BYTES_MAX)
        .max_message_size(INPUT_BYTES_MAX)
        .max_frame_size(INPUT_BYTES_MAX);
    Ok(upgrade.on_upgrade(move |socket| serve(host, cursor, socket)))
}

async fn serve(host: Host, cursor: TopicCursor, mut socket: WebSocket) {
    tokio::select! {
        last = send_pages(cursor, &mut socket) => close_websocket(socket, last).await,
        () = host.stopping() => close_for_shutdown(socket).await,
        () = host.cut_off() => close_for_cut_off(socket).await,
    }
}

/// Returns what the client sent last, if that ended the connection.
async fn send_pages(mut cursor: TopicCursor, socket: &mut WebSocket) -> Option<Result<Message, axum::Error>> {
    cursor.page_bytes = PAGE_BYTES;
    let mut page = cursor.empty_page();
    loop {
        let (text, memory) = encode_page(page, &cursor, 2);
        socket.send(Message::Text(text.into())).await.ok()?;
        drop(memory);
        let mut next = pin!(cursor.next_streamed_page(PAGE_RECORDS_DEFAULT, None));
        let read = loop {
            tokio::select! {
                read = &mut next => break read,
                frame = socket.recv() => match frame {
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                    Some(Ok(Message::Text(_) | Message::Binary(_))) => {
                        return send_close(socket, close_code::UNSUPPORTED, "this socket only sends records").await;
                    }
                    frame => return frame,
                },
                () = sleep(HEARTBEAT) => socket.send(Message::Ping(Bytes::new())).await.ok()?,
            }
        };
        page = match read {
            Ok(page) => page,
            Err(problem) => {
                socket.send(Message::Text(problem_to_json(&problem).into())).await.ok()?;
                let code = if problem.retryable { close_code::AGAIN } else { close_code::POLICY };
                return send_close(socket, code, "the read failed").await;
            }
        };
    }
}

async fn send_close(
    socket: &mut WebSocket,
    code: u16,
    reason: &'static str,
) -> Option<Result<Message, axum::Error>> {
    socket.send(Message::Close(Some(CloseFrame { code, reason: reason.into() }))).await.ok().and(None)
}
