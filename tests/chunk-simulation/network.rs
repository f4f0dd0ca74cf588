//! The links between simulated nodes, and the shard map that each of them sees.

use crate::process::Process;
use bytes::Bytes;
use chunks::{Chunks, Cluster, Membership};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::{NodeId, Spaces};
use service_host::RequestMemory;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A message from this size on carries chunk data.
const DATA_BYTES_MIN: usize = 4 << 10;

pub(crate) struct Network {
    pub(crate) membership: Membership,
    pub(crate) replicas: usize,
    /// `None` unless a test tracks them.
    pub(crate) spaces: Option<Spaces>,
    pub(crate) servers: BTreeMap<NodeId, (Arc<Process>, Chunks)>,
    /// Nodes whose chunk traffic is lost. They still reach the keys, which makes for the most confusion.
    pub(crate) isolated: BTreeSet<NodeId>,
    /// Nodes that have had another disk.
    pub(crate) replaced: BTreeSet<NodeId>,
}

/// One process's end of the network.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) node: NodeId,
    pub(crate) process: Arc<Process>,
    pub(crate) network: Arc<Mutex<Network>>,
}

impl Endpoint {
    /// Returns once `message` has passed between this node and `other`; never if the link is cut.
    async fn transmit(&self, sender: &Process, other: NodeId, message: &[u8]) {
        assert!(message.len() <= chunks::MESSAGE_BYTES_MAX, "a message exceeds its limit");
        match message.len() >= DATA_BYTES_MIN {
            true => sender.step().await,
            false => sender.wait_until_running().await,
        }
        if [self.node, other].iter().any(|end| self.network.lock().isolated.contains(end)) {
            std::future::pending::<()>().await;
        }
    }
}

impl Cluster for Endpoint {
    fn membership(&self) -> Option<Membership> {
        Some(self.network.lock().membership.clone())
    }

    fn membership_and_replicas(&self) -> Option<(Membership, usize)> {
        let network = self.network.lock();
        Some((network.membership.clone(), network.replicas))
    }

    fn has_replaced_disk(&self) -> bool {
        self.network.lock().replaced.contains(&self.node)
    }

    /// That of a small node.
    fn request_memory(&self) -> RequestMemory {
        RequestMemory::for_limit(512 << 20)
    }

    fn spaces(&self) -> Option<Arc<Spaces>> {
        self.network.lock().spaces.clone().map(Arc::new)
    }

    /// Even nodes see a busy log, and so pace their writes.
    fn log_entries(&self) -> u64 {
        if self.node.0.is_multiple_of(2) { self.process.world.began.elapsed().as_millis() as u64 } else { 0 }
    }

    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let endpoint = self.clone();
        let call = async move {
            endpoint.transmit(&endpoint.process, node, &request).await;
            let server = endpoint.network.lock().servers.get(&node).cloned();
            let (process, chunks) =
                server.filter(|(process, _)| process.is_alive()).ok_or("connection refused")?;
            process.wait_until_running().await;
            let reply = chunks.serve(request).await;
            endpoint.transmit(&process, node, &reply).await;
            endpoint.process.wait_until_running().await;
            Ok(reply)
        };
        Box::pin(async move {
            tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err("timed out".into()))
        })
    }
}
