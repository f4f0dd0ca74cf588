//! The WebSocket closing handshake (RFC 6455, section 7).

use axum::extract::ws::{CloseFrame, Message, WebSocket, close_code};
use common::error::find_cause;
use std::time::Duration;
use tokio::time::timeout;
use tungstenite::error::{CapacityError, Error, ProtocolError};

/// How long to wait for the peer's side of the handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Replies to the peer's close frame, or sends a close code for the error in its last message.
pub async fn close_websocket(mut socket: WebSocket, last_frame: Option<Result<Message, axum::Error>>) {
    if let Some(Err(error)) = &last_frame {
        let code = close_code_for(error);
        if socket.send(Message::Close(Some(CloseFrame { code, reason: "".into() }))).await.is_err() {
            tracing::debug!("a WebSocket client disconnected after sending an invalid message");
        }
    }
    // The next read flushes the reply to a close frame.
    drop(timeout(CLOSE_TIMEOUT, socket.recv()).await);
}

/// Closes a connection with code 1001 because the node shuts down: the client may reconnect to another node at once.
pub async fn close_for_shutdown(socket: WebSocket) {
    close_with(socket, CloseFrame { code: close_code::AWAY, reason: "the node is shutting down".into() })
        .await;
}

/// Closes a connection with code 1013 because the node is cut off: the client should reconnect to another node.
pub async fn close_for_cut_off(socket: WebSocket) {
    let reason = "the node is cut off from the cluster".into();
    close_with(socket, CloseFrame { code: close_code::AGAIN, reason }).await;
}

/// axum boxes the errors of tungstenite, so both must use the same version of it.
fn close_code_for(error: &axum::Error) -> u16 {
    match find_cause::<Error>(error) {
        Some(Error::Utf8(_)) => close_code::INVALID,
        Some(
            Error::Capacity(CapacityError::MessageTooLong { .. })
            | Error::Protocol(ProtocolError::ControlFrameTooBig),
        ) => close_code::SIZE,
        _ => close_code::PROTOCOL,
    }
}

async fn close_with(mut socket: WebSocket, frame: CloseFrame) {
    let handshake = async {
        socket.send(Message::Close(Some(frame))).await?;
        // Unread input would turn the close into a reset, which can overtake the frame.
        while socket.recv().await.transpose()?.is_some() {}
        Ok::<(), axum::Error>(())
    };
    if !matches!(timeout(CLOSE_TIMEOUT, handshake).await, Ok(Ok(()))) {
        tracing::debug!("a WebSocket client did not complete the closing handshake");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The close code names what was wrong with the message.
    #[test]
    fn close_codes() {
        assert_eq!(close_code_for(&axum::Error::new(Error::Utf8(String::new()))), close_code::INVALID);
        let too_long = Error::Capacity(CapacityError::MessageTooLong { size: 2, max_size: 1 });
        assert_eq!(close_code_for(&axum::Error::new(too_long)), close_code::SIZE);
        assert_eq!(close_code_for(&axum::Error::new(Error::AlreadyClosed)), close_code::PROTOCOL);
    }
}
