//! An etcd client's connection, with just enough of gRPC for the workloads.

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use protobuf_wire::{Message, WireValue, write_field};
use raftstore::Stream;

/// A compression flag and a length precede each message.
const PREFIX_BYTES: usize = 5;

/// `Compare.result`. With the default target and operand, it asks for a version above 0.
const GREATER: u64 = 1;

/// Clones share the connection.
#[derive(Clone)]
pub struct EtcdConnection(SendRequest<Bytes>);

impl EtcdConnection {
    pub async fn open(stream: Box<dyn Stream>) -> Result<Self> {
        let (sender, connection) = h2::client::handshake(stream).await?;
        // The calls report its error.
        common::task::spawn(connection);
        Ok(Self(sender))
    }

    pub async fn put(&self, key: &str, value: &[u8]) -> Result<()> {
        self.call("Put", &encode_put(key, value)).await.map(drop)
    }

    /// The value is empty for an absent key.
    pub async fn get(&self, key: &str) -> Result<Vec<u8>> {
        let response = self.call("Range", &encode(&[(1, WireValue::Bytes(key.as_bytes()))])).await?;
        let value = Message::<3>::read(&response).and_then(|range| range.message::<6>(2)?.bytes(5));
        value.map(<[u8]>::to_vec).map_err(|_| anyhow!("the response to a range is malformed"))
    }

    /// Puts the value in a transaction if the key exists, and returns whether it did.
    pub async fn update(&self, key: &str, value: &[u8]) -> Result<bool> {
        let compare = encode(&[(1, WireValue::Varint(GREATER)), (3, WireValue::Bytes(key.as_bytes()))]);
        let success = encode(&[(2, WireValue::Bytes(&encode_put(key, value)))]);
        let request = encode(&[(1, WireValue::Bytes(&compare)), (2, WireValue::Bytes(&success))]);
        let response = self.call("Txn", &request).await?;
        Ok(Message::<3>::read(&response).and_then(|txn| txn.varint(2)) == Ok(1))
    }

    async fn call(&self, method: &str, message: &[u8]) -> Result<Bytes> {
        let head = Request::post(format!("http://etcd/etcdserverpb.KV/{method}"));
        let head = head.header("content-type", "application/grpc").body(())?;
        let (response, mut request) = self.0.clone().ready().await?.send_request(head, false)?;
        let length = u32::try_from(message.len())?.to_be_bytes();
        request.send_data([&[0][..], &length, message].concat().into(), true)?;
        let ((head, mut body), mut framed) = (response.await?.into_parts(), Vec::new());
        while let Some(piece) = body.data().await {
            framed.extend_from_slice(&piece?);
        }
        body.flow_control().release_capacity(framed.len())?;
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        let status = trailers.get("grpc-status").context("a call has ended without a status")?;
        ensure!(status == "0" && framed.len() >= PREFIX_BYTES, "{method} has failed: {trailers:?}");
        Ok(Bytes::from(framed).slice(PREFIX_BYTES..))
    }
}

fn encode_put(key: &str, value: &[u8]) -> Vec<u8> {
    encode(&[(1, WireValue::Bytes(key.as_bytes())), (2, WireValue::Bytes(value))])
}

fn encode(fields: &[(u64, WireValue<'_>)]) -> Vec<u8> {
    let mut message = Vec::new();
    fields.iter().for_each(|&(number, value)| write_field(&mut message, number, value));
    message
}
