//! Crowds of HTTP clients, each with a connection of its own.

use super::connector::Connector;
use super::driver::{CrowdCluster, reconnect_all};
use super::payload::PayloadCounter;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;

/// All clients reconnect, and read the response to its end.
pub async fn get_all(nodes: &CrowdCluster, path: &str, counter: PayloadCounter) {
    let connections =
        reconnect_all(async |_| HttpConnection::open(&nodes.connector, &nodes.address).await).await;
    let read =
        async |connection: HttpConnection| read_to_end(connection.get(path).body().await, counter).await;
    nodes.serve(path, connections, read).await;
}

/// All clients reconnect to the HTTP API, and read a stream that begins with the events that they have missed.
pub async fn resume_all(nodes: &CrowdCluster, path: &str) {
    let connections =
        reconnect_all(async |_| HttpConnection::open(&nodes.connector, &nodes.api_address).await).await;
    let read = async |connection: HttpConnection| read_events(connection.get(path).body().await).await;
    nodes.serve(path, connections, read).await;
}

pub struct HttpConnection {
    sender: SendRequest<Empty<Bytes>>,
    address: String,
    token: Option<String>,
}

/// Dropping it closes the connection.
pub struct PendingResponse {
    response: BoxFuture<'static, hyper::Result<Response<Incoming>>>,
    _connection: HttpConnection,
}

impl HttpConnection {
    pub async fn open(connector: &Connector, address: &str) -> Self {
        let socket = TokioIo::new(connector.open(address).await);
        let (sender, connection) =
            Builder::new().max_buf_size(128 << 10).handshake(socket).await.expect("an open socket");
        // The response reports its errors.
        common::task::spawn(connection);
        Self { sender, address: address.to_owned(), token: connector.token.clone() }
    }

    /// Sends the request in the background.
    pub fn get(mut self, path: &str) -> PendingResponse {
        let request = Request::get(path).header("host", &self.address).header("accept", "*/*");
        let request = self
            .token
            .iter()
            .fold(request, |request, token| request.header("authorization", format!("Bearer {token}")));
        let response = self.sender.send_request(request.body(Empty::new()).expect("a valid request")).boxed();
        PendingResponse { response, _connection: self }
    }
}

impl PendingResponse {
    /// Whatever its status.
    pub async fn response(self) -> Response<Incoming> {
        self.response.await.expect("a response")
    }

    /// Panics unless the status is 200.
    pub async fn body(self) -> Incoming {
        let (head, body) = self.response().await.into_parts();
        assert_eq!(head.status, 200, "{:?}", body.collect().await.map(|body| body.to_bytes()));
        body
    }
}

pub async fn read_to_end(mut body: Incoming, mut counter: PayloadCounter) {
    let mut last_piece = Bytes::new();
    while let Some(piece) = next_piece(&mut body).await {
        counter.count(&piece);
        last_piece = piece;
    }
    counter.assert_complete(&last_piece);
}

/// Reads an endless stream until the whole payload has arrived.
pub async fn read_events(mut body: Incoming) {
    let (mut counter, mut last_piece) = (PayloadCounter::WHOLE, Bytes::new());
    while !counter.is_complete() {
        let Some(piece) = next_piece(&mut body).await else { break };
        counter.count(&piece);
        last_piece = piece;
    }
    counter.assert_complete(&last_piece);
}

async fn next_piece(body: &mut Incoming) -> Option<Bytes> {
    body.frame().await?.expect("the response does not break off").into_data().ok()
}
