//! Receipts return a popped item to its list if the reply never left the node.
//!
//! A job queue's `BRPOP` commits before it replies, and a node that dies in between would take the job with it. So the commit also
//! stores the item in a [receipt](record).
//!
//! ```text
//!   commit: item ──▶ receipt     write the reply     publish a notice to all nodes     delete the receipt
//!                            ▲                   ▲                                 ▲
//!   if the node dies here:   the item returns    it returns, and is a duplicate    a notice settles the receipt
//! ```
//! The second gap holds no disk write and no round trip, like the one between a Redis' reply and its replication. Notices are only in the
//! nodes' [memory](ledger); [recovery] returns an item unless a node that answers has one. So no item is lost in the node, and one
//! can be delivered twice.

pub(crate) mod ledger;
pub(crate) mod record;
mod recovery;
#[cfg(test)]
mod tests;

pub use ledger::{DeliveryState, ReceiptId};
pub(crate) use record::pop_with_receipt;
pub(crate) use recovery::{run_recovery, settle_delivered};

use crate::engine::CommandEngine;
use crate::read_cache::StoreKey;
use crate::reply::Reply;
use bytes::Bytes;
use client::{Error, Value};
use service_host::PEER_TOPIC_PREFIX;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A node that has taken longer to pop an item claims it again before it replies. It must stay well below the age at which
/// [recovery] takes a receipt for an orphan.
const UNCLAIMED_AGE_MAX: Duration = Duration::from_secs(2);

/// The bus topic of delivery notices. The endpoint passes its messages to [`CommandEngine::record_delivery_notice`].
pub fn delivery_topic() -> Bytes {
    [PEER_TOPIC_PREFIX, b"redis.deliveries"].concat().into()
}

/// A pop whose reply has not been sent yet. Dropping it returns the item to its list after some seconds.
#[derive(Debug)]
pub struct PendingDelivery {
    engine: Arc<CommandEngine>,
    id: ReceiptId,
    begun: Instant,
    /// `None` until the pop has committed.
    receipt: Option<StoreKey>,
}

impl PendingDelivery {
    pub(crate) fn begin(engine: &Arc<CommandEngine>) -> Self {
        Self { engine: engine.clone(), id: engine.receipts.open(), begun: Instant::now(), receipt: None }
    }

    pub(crate) fn id(&self) -> ReceiptId {
        self.id
    }

    /// Separates the result of [`pop_with_receipt`] into the client's reply and, if a receipt was stored, its delivery.
    pub(crate) fn complete(mut self, db: u16, result: Reply) -> (Reply, Option<Self>) {
        let (reply, key) = record::split_result(result);
        self.receipt = key.map(|key| (db, key.to_vec()));
        (reply, self.receipt.is_some().then_some(self))
    }

    /// Whether the item is still this node's to send. After a pause or a slow commit, recovery may have returned it or be about to.
    /// So the node then rewrites the receipt, on which recovery's decision is conditional.
    ///
    /// # Errors
    /// Those of the client. Do not send the item; it returns to its list.
    pub(crate) async fn try_claim(&self) -> Result<bool, Error> {
        let Some((db, key)) = self.receipt.as_ref().filter(|_| self.begun.elapsed() > UNCLAIMED_AGE_MAX)
        else {
            return Ok(true);
        };
        let keys = self.engine.database_client(*db);
        let Some(stored) = keys.get(key).await? else { return Ok(false) };
        let claim = keys.transaction().when(key, Value::unchanged(Some(&stored))).put(key, &stored.bytes);
        Ok(claim.commit().await?.held)
    }

    /// Call it right after the reply was written to the socket.
    pub fn confirm(mut self) {
        if let Some(receipt) = self.receipt.take() {
            self.engine.monitor.publish_message(delivery_topic(), self.id.to_string().into());
            self.engine.receipts.mark_delivered(self.id, receipt);
        }
    }
}

impl Drop for PendingDelivery {
    fn drop(&mut self) {
        self.engine.receipts.abandon(self.id);
    }
}

impl CommandEngine {
    /// Remembers a message of the [`delivery_topic`].
    pub fn record_delivery_notice(&self, notice: &[u8]) {
        match ReceiptId::parse(notice) {
            Some(id) => self.receipts.record_notice(id),
            None => tracing::debug!("ignoring a malformed delivery notice"),
        }
    }

    /// What this node knows of each receipt. The endpoint serves this as `POST /deliveries`.
    pub fn delivery_states(&self, ids: &[ReceiptId]) -> Vec<DeliveryState> {
        self.receipts.states(ids)
    }
}
