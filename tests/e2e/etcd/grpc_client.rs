//! A gRPC client for the requests that share their calls into a node. It survives the node's failure.

use super::grpc::frame;
use bytes::Bytes;
use checker::Answer;
use h2::client::SendRequest;
use hyper::Request;
use prost::Message;
use tokio::net::TcpStream;

/// A request on one key.
pub enum KeyRequest {
    Get,
    /// Its value, and whether it asks for the previous one.
    Put(String, bool),
    /// The version that it expects, and its value.
    CompareAndSet(u64, String),
}

#[derive(Message)]
struct PutOrRange {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
    #[prost(bool, tag = "4")]
    prev_kv: bool,
}

/// Without a target or a result, it asks for an equal version.
#[derive(Message)]
struct Compare {
    #[prost(string, tag = "3")]
    key: String,
    #[prost(uint64, tag = "4")]
    version: u64,
}

#[derive(Message)]
struct RequestOp {
    #[prost(message, required, tag = "2")]
    request_put: PutOrRange,
}

#[derive(Message)]
struct TxnRequest {
    #[prost(message, required, tag = "1")]
    compare: Compare,
    #[prost(message, required, tag = "2")]
    success: RequestOp,
}

#[derive(Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "3")]
    revision: u64,
}

#[derive(Message)]
struct KeyValue {
    #[prost(uint64, tag = "4")]
    version: u64,
    #[prost(string, tag = "5")]
    value: String,
}

/// With the key that was read, or the one that was replaced.
#[derive(Message)]
struct PutOrRangeResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(message, optional, tag = "2")]
    kv: Option<KeyValue>,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(message, required, tag = "1")]
    header: ResponseHeader,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

/// A connection to one node.
pub struct GrpcClient(SendRequest<Bytes>);

impl GrpcClient {
    pub async fn connect(address: &str) -> Option<Self> {
        let socket = TcpStream::connect(address).await.ok()?;
        socket.set_nodelay(true).ok()?;
        let (sender, connection) = h2::client::handshake(socket).await.ok()?;
        common::task::spawn(connection);
        Some(Self(sender))
    }

    /// The answer and its revision; `None` if the call fails.
    pub async fn execute(&self, key: &str, request: &KeyRequest) -> Option<(Answer, u64)> {
        let of_key = |value: &str, prev_kv| PutOrRange { key: key.into(), value: value.into(), prev_kv };
        Some(match request {
            KeyRequest::Get => {
                let PutOrRangeResponse { header, kv } = self.call("Range", of_key("", false)).await?;
                (kv.map_or(Answer::Absent, |kv| Answer::value(kv.value, kv.version)), header.revision)
            }
            KeyRequest::Put(value, prev_kv) => {
                let PutOrRangeResponse { header, kv } = self.call("Put", of_key(value, *prev_kv)).await?;
                let version = prev_kv.then(|| kv.map_or(0, |kv| kv.version) + 1);
                (Answer::Written { version }, header.revision)
            }
            KeyRequest::CompareAndSet(version, value) => {
                let compare = Compare { key: key.into(), version: *version };
                let request =
                    TxnRequest { compare, success: RequestOp { request_put: of_key(value, false) } };
                let TxnResponse { header, succeeded } = self.call("Txn", request).await?;
                let written = Answer::Written { version: Some(version + 1) };
                (if succeeded { written } else { Answer::Mismatch { actual: None } }, header.revision)
            }
        })
    }

    async fn call<R: Message + Default>(&self, method: &str, request: impl Message) -> Option<R> {
        let head = Request::post(format!("http://127.0.0.1/etcdserverpb.KV/{method}"));
        let head = head.header("content-type", "application/grpc").body(()).expect("it is valid");
        let (response, mut stream) = self.0.clone().ready().await.ok()?.send_request(head, false).ok()?;
        stream.send_data(frame(&request.encode_to_vec()).into(), true).ok()?;
        let (mut body, mut framed) = (response.await.ok()?.into_body(), Vec::new());
        while let Some(piece) = body.data().await {
            framed.extend(piece.ok()?);
        }
        body.flow_control().release_capacity(framed.len()).ok()?;
        let is_success = body.trailers().await.ok()??["grpc-status"] == "0";
        is_success.then(|| R::decode(&framed[5..]).expect("the method's response"))
    }
}
