//! etcd's streaming calls: lease renewals and watches.

use super::wire::{
    KeepAliveRequest, KeepAliveResponse, LeaseGrantRequest, LeaseGrantResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use super::{EtcdClient, call_unary, prefix_end};
use anyhow::{Context, Result, ensure};
use futures_util::stream::{iter, pending, unfold};
use futures_util::{Stream, StreamExt};
use hyper::http::uri::PathAndQuery;
use std::time::Duration;
use tokio::sync::mpsc::{Sender, channel};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

/// A lease, with a stream of its own.
pub(in crate::peers) struct EtcdLease {
    id: i64,
    requests: Sender<KeepAliveRequest>,
    answers: Streaming<KeepAliveResponse>,
}

/// A watch, with a stream of its own.
pub(in crate::peers) struct EtcdWatch(Streaming<WatchResponse>);

impl EtcdClient {
    /// Grants a lease.
    pub(in crate::peers) async fn grant(&self, ttl: Duration) -> Result<EtcdLease> {
        let request = LeaseGrantRequest { ttl_s: i64::try_from(ttl.as_secs())? };
        let granted: LeaseGrantResponse =
            call_unary(&self.channel, "/etcdserverpb.Lease/LeaseGrant", request).await?;
        let (ask, request_stream) = channel(1);
        // etcd sends the stream's headers only with its first response.
        let first = KeepAliveRequest { id: granted.id };
        let more = unfold(request_stream, async |mut request_stream| {
            Some((request_stream.recv().await?, request_stream))
        });
        let request_stream = iter([first]).chain(more);
        let mut answers =
            open_stream(&self.channel, "/etcdserverpb.Lease/LeaseKeepAlive", request_stream).await?;
        check_keep_alive_reply(&mut answers).await?;
        Ok(EtcdLease { id: granted.id, requests: ask, answers })
    }

    /// Watches all keys that start so, from now on.
    pub(in crate::peers) async fn watch(&self, prefix: &str) -> Result<EtcdWatch> {
        let create_request = Some(WatchCreateRequest { key: prefix.into(), range_end: prefix_end(prefix)? });
        // The watch ends when the request stream does.
        let requests = iter([WatchRequest { create_request }]).chain(pending());
        let mut watch = EtcdWatch(open_stream(&self.channel, "/etcdserverpb.Watch/Watch", requests).await?);
        ensure!(watch.next_response().await?.created, "etcd did not begin a watch");
        Ok(watch)
    }
}

impl EtcdLease {
    /// Renews the lease.
    pub(in crate::peers) async fn keep_alive(&mut self) -> Result<()> {
        self.requests.send(KeepAliveRequest { id: self.id }).await?;
        check_keep_alive_reply(&mut self.answers).await
    }
}

async fn check_keep_alive_reply(answers: &mut Streaming<KeepAliveResponse>) -> Result<()> {
    let answer = answers.message().await?.context("etcd keeps leases alive no more")?;
    ensure!(answer.ttl_s > 0, "the lease has ended");
    Ok(())
}

impl EtcdWatch {
    /// The keys that changed next.
    pub(in crate::peers) async fn next(&mut self) -> Result<Vec<Vec<u8>>> {
        let events = self.next_response().await?.events.into_iter();
        Ok(events.filter_map(|event| Some(event.kv?.key)).collect())
    }

    async fn next_response(&mut self) -> Result<WatchResponse> {
        let answer = self.0.message().await?.context("the watch ended")?;
        ensure!(!answer.canceled, "etcd ended the watch");
        Ok(answer)
    }
}

async fn open_stream<Q, A>(
    channel: &Channel,
    method: &'static str,
    requests: impl Stream<Item = Q> + Send + 'static,
) -> Result<Streaming<A>>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    let path = PathAndQuery::from_static(method);
    Ok(grpc.streaming(Request::new(requests), path, ProstCodec::default()).await?.into_inner())
}
