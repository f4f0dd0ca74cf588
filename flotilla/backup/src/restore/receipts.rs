//! Keeps the cluster from acknowledging the retry of a write that a restore has taken back.

use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT};
use crate::cluster::connector::{AdminCall, Context};
use crate::error::Error;
use serde_json::json;

/// Makes the retries of all requests so far fail. A restore calls it before its first write, because it may be interrupted at any later
/// one, and after its last, because it may have overwritten what a client wrote in between.
///
/// A cluster below [`proto::FormatLevel::VOIDED_RECEIPTS`] keeps its receipts.
pub(super) async fn void_receipts(context: &Context) -> Result<(), Error> {
    let call = AdminCall::post("/v1/receipts/void", json!({}));
    let voided = AdminClient::new(context, DEFAULT_TIMEOUT).send_if_supported(&call).await;
    voided
        .map(drop)
        .map_err(|why| Error::Failed(format!("cannot void the cluster's idempotency keys: {why}")))
}
