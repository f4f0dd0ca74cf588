//! etcd's streaming calls: lease renewals and watches.

use super::wire::{
    KeepAliveRequest, KeepAliveResponse, LeaseGrantRequest, LeaseGrantResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use super::{Kv, path, unary};
use anyhow::{Context, Result, ensure};
use futures_util::stream::{iter, pending, unfold};
use futures_util::{Stream, StreamExt};
use std::time::Duration;
use tokio::sync::mpsc::{Sender, channel};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

/// A lease, with a stream of its own.
pub(in crate::peers) struct Lease {
    id: i64,
    ask: Sender<KeepAliveRequest>,
    answers: Streaming<KeepAliveResponse>,
}

/// A watch, with a stream of its own.
pub(in crate::peers) struct Watch(Streaming<WatchResponse>);

impl Kv {
    /// Grants a lease.
    pub(in crate::peers) async fn grant(&self, ttl: Duration) -> Result<Lease> {
        let request = LeaseGrantRequest { ttl_s: i64::try_from(ttl.as_secs())? };
        let granted: LeaseGrantResponse =
            unary(&self.channel, "/etcdserverpb.Lease/LeaseGrant", request).await?;
        let (ask, asked) = channel(1);
        // etcd sends the stream's headers only with its first response.
        let first = KeepAliveRequest { id: granted.id };
        let more = unfold(asked, async |mut asked| Some((asked.recv().await?, asked)));
        let asked = iter([first]).chain(more);
        let mut answers = open(&self.channel, "/etcdserverpb.Lease/LeaseKeepAlive", asked).await?;
        is_alive(&mut answers).await?;
        Ok(Lease { id: granted.id, ask, answers })
    }

    /// Watches all keys that start so, from now on.
    pub(in crate::peers) async fn watch(&self, prefix: &str) -> Result<Watch> {
        let mut range_end = prefix.as_bytes().to_vec();
        *range_end.last_mut().context("a prefix has a last byte")? += 1;
        let create_request = Some(WatchCreateRequest { key: prefix.into(), range_end });
        // The watch ends when the request stream does.
        let asked = iter([WatchRequest { create_request }]).chain(pending());
        let mut watch = Watch(open(&self.channel, "/etcdserverpb.Watch/Watch", asked).await?);
        ensure!(watch.answer().await?.created, "etcd did not begin a watch");
        Ok(watch)
    }
}

impl Lease {
    /// Renews the lease.
    pub(in crate::peers) async fn keep_alive(&mut self) -> Result<()> {
        self.ask.send(KeepAliveRequest { id: self.id }).await?;
        is_alive(&mut self.answers).await
    }
}

async fn is_alive(answers: &mut Streaming<KeepAliveResponse>) -> Result<()> {
    let answer = answers.message().await?.context("etcd keeps leases alive no more")?;
    ensure!(answer.ttl_s > 0, "the lease has ended");
    Ok(())
}

impl Watch {
    /// The keys that changed next.
    pub(in crate::peers) async fn next(&mut self) -> Result<Vec<Vec<u8>>> {
        let events = self.answer().await?.events.into_iter();
        Ok(events.filter_map(|event| Some(event.kv?.key)).collect())
    }

    async fn answer(&mut self) -> Result<WatchResponse> {
        let answer = self.0.message().await?.context("the watch ended")?;
        ensure!(!answer.canceled, "etcd ended the watch");
        Ok(answer)
    }
}

async fn open<Q, A>(
    channel: &Channel,
    method: &'static str,
    asked: impl Stream<Item = Q> + Send + 'static,
) -> Result<Streaming<A>>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await?;
    Ok(grpc.streaming(Request::new(asked), path(method)?, ProstCodec::default()).await?.into_inner())
}
