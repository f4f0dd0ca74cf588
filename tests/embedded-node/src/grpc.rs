//! A raw client of gRPC, which also sends what no library would.

use bytes::Bytes;
use futures_util::FutureExt;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use std::future::poll_fn;
use test_support::in_time;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

pub async fn connect(address: &str) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(address).await.expect("it listens");
    socket.set_nodelay(true).expect("an open socket");
    handshake(socket).await
}

pub async fn handshake(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> SendRequest<Bytes> {
    let (sender, connection) = h2::client::handshake(stream).await.expect("it speaks HTTP/2");
    common::task::spawn(connection);
    sender
}

pub async fn send_head(
    sender: &SendRequest<Bytes>,
    path: &str,
    token: Option<&str>,
) -> (ResponseFuture, SendStream<Bytes>) {
    let head = Request::post(format!("http://127.0.0.1{path}")).header("content-type", "application/grpc");
    let head = token.into_iter().fold(head, |head, token| head.header("token", token));
    let mut sender = sender.clone().ready().await.expect("the connection is open");
    sender.send_request(head.body(()).expect("it is valid"), false).expect("it is open")
}

/// Sends a piece of a request's body, unless the stream has ended. A server that answers from the headers alone resets the stream
/// (RFC 9113, section 8.1). The response still arrives, or reports why it does not.
pub fn send_unless_reset(request: &mut SendStream<Bytes>, data: Bytes, is_last: bool) {
    if let Err(error) = request.send_data(data, is_last) {
        assert!(poll_fn(|context| request.poll_reset(context)).now_or_never().is_some(), "{error}");
    }
}

pub async fn start_call(sender: &SendRequest<Bytes>, path: &str, body: Vec<u8>) -> ResponseFuture {
    let (response, mut request) = send_head(sender, path, None).await;
    send_unless_reset(&mut request, body.into(), true);
    response
}

pub fn frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// Returns the status and its message.
pub async fn call(sender: &SendRequest<Bytes>, path: &str, body: Vec<u8>) -> (u8, String) {
    let response = start_call(sender, path, body).await;
    finish_call(response).await.0
}

/// Returns the response's message, or the status and its text.
pub async fn unary(
    sender: &SendRequest<Bytes>,
    path: &str,
    token: Option<&str>,
    message: &[u8],
) -> Result<Vec<u8>, (u8, String)> {
    let (response, mut request) = send_head(sender, path, token).await;
    send_unless_reset(&mut request, frame(message).into(), true);
    match finish_call(response).await {
        ((0, _), framed) => Ok(framed[5..].to_vec()),
        (status, _) => Err(status),
    }
}

async fn finish_call(response: ResponseFuture) -> ((u8, String), Vec<u8>) {
    let (head, mut body) = in_time(response).await.expect("a response").into_parts();
    let (mut trailers, mut received) = (head.headers, Vec::new());
    if !trailers.contains_key("grpc-status") {
        while let Some(piece) = in_time(body.data()).await {
            let piece = piece.expect("the stream is open");
            body.flow_control().release_capacity(piece.len()).expect("it has arrived");
            received.extend_from_slice(&piece);
        }
        trailers = body.trailers().await.expect("it ends well").expect("a status");
    }
    let text = |name| trailers.get(name).map_or("", |value| value.to_str().expect("text")).to_owned();
    ((text("grpc-status").parse().expect("a number"), text("grpc-message")), received)
}
