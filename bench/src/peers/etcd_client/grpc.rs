//! A gRPC client over HTTP/2, without compression or deadlines. It never repeats a call.

use crate::peers::connector::Connector;
use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes, BytesMut};
use h2::client::{Builder, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::http::{HeaderMap, HeaderValue, Request, Uri, header};
use percent_encoding::percent_decode;
use tokio::sync::RwLock;

/// The defaults of hyper's client, and so of most gRPC clients in Rust.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 5 << 20;
const HEADER_BYTES_MAX: u32 = 16 << 10;
const INITIAL_STREAMS_MAX: usize = 100;

/// The limit of etcd's own client.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// Where etcd expects the token of a login.
const TOKEN_HEADER: &str = "token";

/// A compression flag and a big-endian length precede each message.
const PREFIX_BYTES: usize = 5;

/// One connection. If it closes, the calls in flight fail and the next call reconnects.
pub(super) struct GrpcChannel {
    address: Authority,
    connector: Connector,
    sender: RwLock<SendRequest<Bytes>>,
}

/// Both directions of a call. Dropping it cancels the call.
pub(super) struct GrpcCall {
    requests: SendStream<Bytes>,
    responses: RecvStream,
    buffer: BytesMut,
}

impl GrpcChannel {
    pub(super) async fn connect(address: &str, connector: &Connector) -> Result<Self> {
        let sender = RwLock::new(handshake(address, connector).await?);
        Ok(Self { address: address.parse()?, connector: connector.clone(), sender })
    }

    pub(super) async fn call_unary(&self, method: &'static str, request: &[u8]) -> Result<Bytes> {
        let mut call = self.start(method, request, true).await?;
        let response = call.receive().await?.context("a gRPC call ended without a response")?;
        ensure!(call.receive().await?.is_none(), "a unary gRPC call has several responses");
        Ok(response)
    }

    /// Takes the first request, because etcd sends a stream's headers only with its first response.
    pub(super) async fn open_stream(&self, method: &'static str, request: &[u8]) -> Result<GrpcCall> {
        self.start(method, request, false).await
    }

    async fn start(&self, method: &'static str, request: &[u8], is_last: bool) -> Result<GrpcCall> {
        let scheme = if self.connector.encrypts() { Scheme::HTTPS } else { Scheme::HTTP };
        let origin = Uri::builder().scheme(scheme).authority(self.address.clone());
        let mut head = Request::post(origin.path_and_query(PathAndQuery::from_static(method)).build()?)
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(header::TE, HeaderValue::from_static("trailers"))
            .body(())?;
        if let Some(token) = &self.connector.token {
            head.headers_mut().insert(TOKEN_HEADER, token.clone());
        }
        let message = frame_message(request)?;
        let (response, mut requests) = self.ready_sender().await?.send_request(head, false)?;
        let sent = requests.send_data(message, is_last);
        let response = response.await?;
        // If the server has refused the call early, its status explains more than the failure to send.
        check_status(response.headers())?;
        ensure!(response.status().is_success(), "a gRPC call failed with HTTP status {}", response.status());
        sent?;
        Ok(GrpcCall { requests, responses: response.into_body(), buffer: BytesMut::new() })
    }

    async fn ready_sender(&self) -> Result<SendRequest<Bytes>> {
        let sender = self.sender.read().await.clone();
        if let Ok(sender) = sender.ready().await {
            return Ok(sender);
        }
        let mut sender = self.sender.write().await;
        // Another call may have reconnected meanwhile.
        if sender.clone().ready().await.is_err() {
            *sender = Box::pin(handshake(self.address.as_str(), &self.connector)).await?;
        }
        Ok(sender.clone())
    }
}

impl GrpcCall {
    /// Queues a request without backpressure, so the caller must await its response before it sends another.
    pub(super) fn send(&mut self, request: &[u8]) -> Result<()> {
        Ok(self.requests.send_data(frame_message(request)?, false)?)
    }

    /// The next response; `None` if the call has ended without an error.
    pub(super) async fn receive(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(message) = take_message(&mut self.buffer)? {
                return Ok(Some(message));
            }
            let Some(data) = self.responses.data().await.transpose()? else { break };
            self.responses.flow_control().release_capacity(data.len())?;
            self.buffer.extend_from_slice(&data);
        }
        check_status(&self.responses.trailers().await?.unwrap_or_default())?;
        ensure!(self.buffer.is_empty(), "a gRPC response is cut off");
        Ok(None)
    }
}

async fn handshake(address: &str, connector: &Connector) -> Result<SendRequest<Bytes>> {
    let socket = connector.connect(address, "h2").await?;
    let (sender, connection) = Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_max_send_streams(INITIAL_STREAMS_MAX)
        .enable_push(false)
        .handshake(socket)
        .await?;
    // The task ends with the last sender and call. The calls report its error.
    common::task::spawn(connection);
    Ok(sender)
}

fn frame_message(message: &[u8]) -> Result<Bytes> {
    Ok([&[0][..], &u32::try_from(message.len())?.to_be_bytes(), message].concat().into())
}

/// Takes the first message, if it is complete.
fn take_message(buffer: &mut BytesMut) -> Result<Option<Bytes>> {
    let Some(&[compression, length @ ..]) = buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes(length) as usize;
    ensure!(compression == 0, "a gRPC response is compressed");
    ensure!(length <= MESSAGE_BYTES_MAX, "a gRPC response is too large: {length} bytes");
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    Ok(Some(buffer.split_to(length).freeze()))
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    let text = |name| headers.get(name).map(|value| percent_decode(value.as_bytes()).decode_utf8_lossy());
    let Some(code) = text("grpc-status") else { return Ok(()) };
    ensure!(code == "0", "gRPC status {code}: {}", text("grpc-message").unwrap_or_default());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages are taken whole however they arrive, and a compressed or huge one is refused by its prefix.
    #[test]
    fn messages_are_framed() {
        assert_eq!(frame_message(b"ab").unwrap(), "\0\0\0\0\x02ab");
        let (mut buffer, mut messages) = (BytesMut::new(), Vec::new());
        for byte in b"\0\0\0\0\x02ab\0\0\0\0\0" {
            buffer.extend_from_slice(&[*byte]);
            messages.extend(take_message(&mut buffer).unwrap());
        }
        assert_eq!(messages, ["ab", ""]);
        for prefix in [b"\x01\0\0\0\0", b"\0\x80\0\0\0"] {
            assert!(take_message(&mut BytesMut::from(&prefix[..])).is_err());
        }
    }

    /// A status other than 0 is an error with the server's message.
    #[test]
    fn statuses_are_checked() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-status", 0.into());
        check_status(&headers).unwrap();
        headers.insert("grpc-status", 14.into());
        headers.insert("grpc-message", HeaderValue::from_static("no%20leader"));
        assert_eq!(check_status(&headers).unwrap_err().to_string(), "gRPC status 14: no leader");
    }
}
