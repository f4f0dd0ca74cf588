//! Sends the entries of recreated shards to the cluster, in pieces of one shard each.

use crate::error::{Error, Result};
use crate::random_id::random_u64;
use client::Client;
use futures_util::{TryStreamExt, stream};
use kvserver::machine::RecreatedEntry;
use kvserver::service::{RecreationRequest, RecreationStep};
use proto::{GroupId, ShardCopyId, ShardId, ShardSet};
use service_host::LostShards;
use std::collections::BTreeMap;

const PATH: &str = "/v1/cluster/recreation";

/// The size of all entries that wait to be sent, unless a single one is larger.
const BUFFER_BYTES_MAX: usize = 512 << 10;

const PIECES_IN_FLIGHT_MAX: usize = 16;

/// See the module.
pub(super) struct ShardUploader {
    client: Client,
    group: GroupId,
    copy: ShardCopyId,
    waiting: LostShards,
    /// For each waiting shard, the number of its next piece and that piece's entries so far.
    pieces: BTreeMap<ShardId, (u64, Vec<RecreatedEntry>)>,
    buffered_bytes: usize,
}

impl ShardUploader {
    /// Takes over from any other run.
    pub(super) async fn begin(client: &Client, group: GroupId, shard_count: u32) -> Result<Self> {
        let (copy, waiting) = (ShardCopyId(random_u64()), LostShards::new(ShardSet::default(), shard_count));
        let mut uploader =
            Self { client: client.clone(), group, copy, waiting, pieces: BTreeMap::new(), buffered_bytes: 0 };
        uploader.waiting.shards = uploader.send(RecreationStep::Begin).await?;
        uploader.pieces = uploader.waiting.shards.iter().map(|shard| (shard, (0, Vec::new()))).collect();
        Ok(uploader)
    }

    /// The shards that no earlier run has recreated.
    pub(super) fn waiting(&self) -> &LostShards {
        &self.waiting
    }

    /// Adds an entry of a waiting shard.
    pub(super) async fn add(&mut self, entry: RecreatedEntry) -> Result<()> {
        if self.buffered_bytes + entry.size_bytes() > BUFFER_BYTES_MAX {
            self.flush(false).await?;
        }
        self.buffered_bytes += entry.size_bytes();
        self.pieces.entry(entry.shard(self.waiting.shard_count)).or_default().1.push(entry);
        Ok(())
    }

    /// Completes the shards, and has them served.
    pub(super) async fn activate(&mut self) -> Result<()> {
        // The last pieces are empty, which leaves the node room for its tokens.
        self.flush(false).await?;
        self.flush(true).await?;
        self.send(RecreationStep::Activate).await.map(drop)
    }

    async fn flush(&mut self, is_last: bool) -> Result<()> {
        let mut steps = Vec::new();
        for (&shard, (number, entries)) in
            self.pieces.iter_mut().filter(|(_, (_, entries))| is_last || !entries.is_empty())
        {
            steps.push(Ok(RecreationStep::Load {
                shard,
                number: *number,
                entries: std::mem::take(entries),
                is_last,
            }));
            *number += 1;
        }
        self.buffered_bytes = 0;
        let this = &*self;
        stream::iter(steps)
            .try_for_each_concurrent(
                PIECES_IN_FLIGHT_MAX,
                |step| async move { this.send(step).await.map(drop) },
            )
            .await
    }

    pub(super) async fn send(&self, step: RecreationStep) -> Result<ShardSet> {
        let request = proto::encode(&RecreationRequest::new(self.group, self.copy, step));
        proto::decode(&self.client.post(PATH, request.into()).await?).map_err(Error::from_error)
    }
}
