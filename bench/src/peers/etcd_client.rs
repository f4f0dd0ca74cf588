//! As much of etcd's gRPC interface as is needed: keys and values, transactions, leases, watches, and which node leads.

mod streams;
mod wire;

pub(super) use streams::{EtcdLease, EtcdWatch};

use anyhow::{Context, Result, bail, ensure};
use hyper::http::uri::PathAndQuery;
use std::time::Duration;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;
use wire::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, StatusRequest, StatusResponse,
    TxnRequest, TxnResponse,
};

/// How long a connection may take to be made.
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// etcd's keys and values, over one connection.
#[derive(Clone)]
pub(super) struct EtcdClient {
    channel: Channel,
}

impl EtcdClient {
    /// Connects to the node that answers clients at `address`.
    pub(super) async fn connect(address: &str) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.connect_timeout(CONNECT_TIME);
        Ok(Self { channel: endpoint.connect().await? })
    }

    /// The node's version, where it leads.
    pub(super) async fn version_if_leading(&self) -> Result<Option<String>> {
        let status: StatusResponse =
            call_unary(&self.channel, "/etcdserverpb.Maintenance/Status", StatusRequest {}).await?;
        let member = status.header.context("a status without a header")?.member_id;
        Ok((status.leader == member).then_some(status.version))
    }

    pub(super) async fn put(&self, key: &str, value: &[u8]) -> Result<()> {
        let request = PutRequest { key: key.into(), value: value.into() };
        let answer: PutResponse = call_unary(&self.channel, "/etcdserverpb.KV/Put", request).await?;
        if answer.header.is_none() {
            bail!("etcd answered a put with nothing");
        }
        Ok(())
    }

    /// Whether the key exists, by a linearizable read.
    pub(super) async fn get(&self, key: &str) -> Result<bool> {
        let request = RangeRequest { key: key.into(), serializable: false };
        let answer: RangeResponse = call_unary(&self.channel, "/etcdserverpb.KV/Range", request).await?;
        Ok(!answer.kvs.is_empty())
    }

    /// Writes keys in one transaction.
    pub(super) async fn transact(&self, keys: &[String]) -> Result<()> {
        let put = |key: &String| PutRequest { key: key.clone().into(), value: b"x".to_vec() };
        let put = |key| RequestOp { request_put: Some(put(key)) };
        let request = TxnRequest { success: keys.iter().map(put).collect() };
        let answer: TxnResponse = call_unary(&self.channel, "/etcdserverpb.KV/Txn", request).await?;
        ensure!(answer.succeeded, "a transaction without conditions did not hold");
        Ok(())
    }
}

async fn call_unary<Q, A>(channel: &Channel, method: &'static str, request: Q) -> Result<A>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    let answer = grpc
        .unary(tonic::Request::new(request), PathAndQuery::from_static(method), ProstCodec::default())
        .await?;
    Ok(answer.into_inner())
}
