//! Keeps the cluster from acknowledging the retry of a write that a restore has taken back.

use crate::cluster::connector::Context;
use crate::error::{Error, Result};
use serde_json::json;

/// Makes the retries of all requests so far fail. A restore calls it before its first write, because it may be interrupted at any later
/// one, and after its last, because it may have overwritten what a client wrote in between.
///
/// A cluster below [`proto::FormatLevel::VOIDED_RECEIPTS`] keeps its receipts.
pub(super) async fn void_receipts(context: &Context) -> Result<()> {
    let voided = context.post_if_supported("/v1/receipts/void", json!({})).await;
    voided.map_err(|why| Error::Failed(format!("cannot void the cluster's idempotency keys: {why}")))
}
