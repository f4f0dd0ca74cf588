//! A WebSocket client for short JSON messages.

use super::{Connection, in_time};
use serde_json::Value;
use tokio::io::AsyncReadExt;

pub struct WebSocket(Connection);

impl WebSocket {
    pub async fn open(address: &str, path: &str) -> Self {
        Self::handshake(address, path, "").await
    }

    pub async fn open_with_token(address: &str, path: &str, token: &str) -> Self {
        Self::handshake(address, path, &format!("authorization: Bearer {token}\r\n")).await
    }

    async fn handshake(address: &str, path: &str, headers: &str) -> Self {
        let mut connection = Connection::open(address).await;
        let upgrade = "upgrade: websocket\r\nconnection: Upgrade\r\nsec-websocket-version: 13";
        let key = "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==";
        let head = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\n{headers}{upgrade}\r\n{key}\r\n\r\n");
        connection.write(head).await;
        assert_eq!(connection.status().await, 101, "{path}");
        Self(connection)
    }

    /// Sends a short text frame, masked with zeros.
    pub async fn send_json(&mut self, command: Value) {
        let text = command.to_string();
        let length = u8::try_from(text.len()).ok().filter(|length| *length < 126).expect("a short command");
        self.0.write([&[0x81, 0x80 | length, 0, 0, 0, 0], text.as_bytes()].concat()).await;
    }

    /// Skips frames up to an object that has `field`, and returns that one.
    pub async fn json_with(&mut self, field: &str) -> Value {
        in_time(async {
            loop {
                let object = serde_json::from_slice::<Value>(&self.frame().await.1).ok();
                if let Some(object) = object.filter(|object| object.get(field).is_some()) {
                    return object;
                }
            }
        })
        .await
    }

    /// Skips frames up to the one that closes the connection, and returns its status code.
    pub async fn close_code(&mut self) -> u16 {
        const CLOSE: u8 = 8;
        loop {
            if let (CLOSE, payload) = in_time(self.frame()).await {
                return u16::from_be_bytes(*payload.first_chunk().expect("a status code"));
            }
        }
    }

    /// The next frame's opcode and payload. Waits without a timeout.
    pub async fn frame(&mut self) -> (u8, Vec<u8>) {
        let Connection(stream) = &mut self.0;
        let read = async {
            let [first, second] = stream.read_u16().await?.to_be_bytes();
            let length = match second & 0x7f {
                126 => stream.read_u16().await?,
                length => length.into(),
            };
            let mut payload = vec![0; length.into()];
            stream.read_exact(&mut payload).await?;
            std::io::Result::Ok((first & 0x0f, payload))
        };
        read.await.expect("the connection is open")
    }
}
