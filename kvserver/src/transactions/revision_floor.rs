//! Raises every shard to a revision floor, wherever it is served.

use super::coordinator::TransactionCoordinator;
use super::{decode_transaction_status, random_transaction_id};
use crate::service::Operation;
use bytes::Bytes;
use kvserver_machine::{floor_advance, scaled_floor_advance};
use proto::{Error, FormatLevel, Revision, ShardId, ShardTransactionPart, TransactionStep};
use tokio::time::Instant;

/// How many shards are raised at once.
const SHARDS_PER_BATCH: usize = 256;

impl TransactionCoordinator {
    /// See [`NodeApi::raise_revisions`](crate::NodeApi::raise_revisions).
    pub(crate) async fn raise_revisions(&self, floor: Revision, deadline: Instant) -> Result<(), Error> {
        self.raise_shards(Vec::from_iter(0..self.shard_client().router.shards), floor, deadline).await
    }

    pub(crate) async fn raise_shards(
        &self,
        shards: Vec<u32>,
        floor: Revision,
        deadline: Instant,
    ) -> Result<(), Error> {
        let (client, request_id) = (self.shard_client(), random_transaction_id().0);
        let advance = match client.router.cluster_format_level() >= FormatLevel::TREE_FLOORS {
            true => scaled_floor_advance(floor),
            false => floor_advance(floor),
        };
        let part = ShardTransactionPart { tallies: vec![advance], ..Default::default() };
        let step = Bytes::from(proto::encode(&TransactionStep::CommitTogether { part, others: Vec::new() }));
        let raise = |shard: &u32| Operation::Transact {
            key: client.sample_key_of_shard(ShardId(*shard)),
            adds_data: false,
            step: step.clone(),
        };
        for shards in shards.chunks(SHARDS_PER_BATCH) {
            let batch = shards.iter().map(raise).collect();
            for answer in client.execute_operations_with_retries(batch, deadline, request_id).await {
                decode_transaction_status(answer)?;
            }
        }
        Ok(())
    }
}
