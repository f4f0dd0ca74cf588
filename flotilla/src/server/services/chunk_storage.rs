//! Connects [`Chunks`] to its node: the disk, the chunk lane in both directions, the removal of nodes, and the metrics page.
//!
//! `Chunks` owns a client of the node, so whatever the node owns refers to it weakly. Otherwise a stopped node would never free
//! its memory.

use access::RequestMemory;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use kvserver::service::{MetricKind, MetricsText};
use kvserver::{ChunkLane, NodeRemovalHook};
use proto::{NodeId, Spaces};
use raftstore::{CallRejection, PeerRequestHandler};
use service_host::StoredData;
use service_host::chunks::{self, Chunks, Cluster, Environment, LocalDisk, Membership};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

const _: () = assert!(chunks::MESSAGE_BYTES_MAX <= raftstore::CHUNK_MESSAGE_BYTES_MAX);

/// Owns a node's chunk storage and its kinds of data, from when its services are assembled.
#[derive(Clone, Default)]
pub(crate) struct ChunkStorageCell(Arc<OnceLock<(Chunks, Arc<StoredData>)>>);

impl ChunkStorageCell {
    pub(crate) fn fill(&self, chunks: Chunks, data: Arc<StoredData>) {
        assert!(self.0.set((chunks, data)).is_ok(), "a node has one chunk storage");
    }

    pub(crate) fn downgrade(&self) -> WeakChunkStorage {
        WeakChunkStorage(Arc::downgrade(&self.0))
    }
}

/// A node's chunk storage, for the hooks that the node owns.
#[derive(Clone)]
pub(crate) struct WeakChunkStorage(Weak<OnceLock<(Chunks, Arc<StoredData>)>>);

impl WeakChunkStorage {
    /// `None` while the node starts, and after it has stopped.
    pub(crate) fn upgrade(&self) -> Option<Chunks> {
        self.0.upgrade()?.get().map(|(chunks, _)| chunks.clone())
    }

    /// The check that keeps a node in the cluster while stored data depends on it.
    pub(super) fn removal_hook(self) -> NodeRemovalHook {
        Arc::new(move |node| {
            let data = self.0.upgrade().and_then(|cell| Some(cell.get()?.1.clone()));
            let data = data.ok_or("the node that was asked is starting or stopping");
            async move { data?.check_node_removable(node).await.map_err(|error| error.message) }.boxed()
        })
    }

    pub(crate) fn write_metrics(&self, into: &mut MetricsText) {
        use MetricKind::{Counter, Gauge};
        let Some(chunks) = self.upgrade() else { return };
        let (status, census) = (chunks.status(), chunks.cached_census());
        let name = "flotilla_chunks_by_copies";
        into.family(name, Gauge, "The cluster's chunks by their number of copies, at the last count.");
        for (copies, count) in census.by_copies.iter().enumerate() {
            into.sample(name, &[("copies", &copies.to_string())], count);
        }
        for (name, kind, help, value) in [
            ("stored", Gauge, "Chunks of files on this node's disk.", status.chunks),
            ("stored_bytes", Gauge, "Bytes of the chunks on this node's disk.", status.bytes),
            ("free_bytes", Gauge, "Bytes that this node can still take for chunks.", status.free_bytes),
            ("lost", Gauge, "The cluster's chunks that have no intact copy.", census.lost_chunks),
            (
                "under_replicated",
                Gauge,
                "The cluster's chunks that had too few copies at the last count.",
                census.under_replicated_chunks(),
            ),
            ("missing", Gauge, "Chunks that this node still has to fetch.", status.missing_chunks),
            ("surplus", Gauge, "Chunks that wait to be handed off to other nodes.", status.surplus_chunks),
            (
                "unchecked_slots",
                Gauge,
                "Placement slots that this node has yet to check.",
                status.unchecked_slots,
            ),
            ("repaired_total", Counter, "Chunks fetched from other nodes.", status.repaired_chunks),
            (
                "repaired_bytes_total",
                Counter,
                "Bytes of the chunks fetched from other nodes.",
                status.repaired_bytes,
            ),
            ("corrupt_total", Counter, "Chunks that failed their checksum.", status.corrupt_chunks),
            ("collected_total", Counter, "Unreferenced chunks deleted.", status.collected_chunks),
            ("scrubbed_bytes_total", Counter, "Bytes that the scrub has verified.", status.scrubbed_bytes),
        ] {
            into.single(&format!("flotilla_chunks_{name}"), kind, help, value);
        }
    }
}

impl PeerRequestHandler for WeakChunkStorage {
    fn call(
        &self,
        _: NodeId,
        _: u8,
        body: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallRejection>> {
        let chunks = self
            .upgrade()
            .ok_or_else(|| CallRejection::Unavailable("the node is starting or stopping".into()));
        async move { Ok(chunks?.serve(body).await) }.boxed()
    }
}

/// The dependencies of the chunk storage of `node`, which reaches the other nodes on `lane`. Its memory budget comes later.
pub(super) fn chunk_environment(
    node: NodeId,
    disk: Arc<LocalDisk>,
    config: chunks::Config,
    lane: ChunkLane,
) -> impl FnOnce(RequestMemory) -> Environment + use<> {
    move |memory| Environment {
        node,
        config,
        disk,
        cluster: Arc::new(ChunkLaneClusterAdapter { lane, memory }),
    }
}

/// The cluster as the node's chunk lane shows it.
struct ChunkLaneClusterAdapter {
    lane: ChunkLane,
    memory: RequestMemory,
}

impl Cluster for ChunkLaneClusterAdapter {
    fn membership(&self) -> Option<Membership> {
        self.lane.membership().map(|(epoch, level, nodes)| Membership { epoch, level, nodes })
    }

    fn membership_and_replicas(&self) -> Option<(Membership, usize)> {
        let (map, level) = self.lane.map_and_level()?;
        Some((
            Membership { epoch: map.shard_map.epoch, level, nodes: map.nodes.clone() },
            map.settings.replicas as usize,
        ))
    }

    fn spaces(&self) -> Option<Arc<Spaces>> {
        self.lane.spaces()
    }

    fn request_memory(&self) -> RequestMemory {
        self.memory.clone()
    }

    fn has_replaced_disk(&self) -> bool {
        self.lane.has_replaced_disk()
    }

    fn log_entries(&self) -> u64 {
        self.lane.log_records()
    }

    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let lane = self.lane.clone();
        async move { lane.call(node, request, timeout).await.map_err(|error| error.to_string()) }.boxed()
    }
}
