//! Raises the cluster's revisions and lease ids above those of the cluster that it replaces.
//!
//! This must precede restoring keys: otherwise a restored value could get the ETag that another one had.

use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT};
use crate::cluster::connector::{AdminCall, Context};
use crate::error::Error;
use crate::format::manifest::StoredBackup;
use proto::Revision;
use raftstore::{SystemClock, WallClockSource};
use serde_json::json;

/// The highest revision that a restore can be asked to continue above.
pub const REVISIONS_ABOVE_MAX: u64 = 6 << 50;

/// Raises all shards above the backup's cluster and `above`. A repetition only raises the shards further.
///
/// # Errors
/// If a shard cannot be raised.
pub(super) async fn raise_revisions(
    backup: &StoredBackup,
    context: &Context,
    above: Option<u64>,
) -> Result<(), Error> {
    let manifest = &backup.manifest;
    let now_ms = SystemClock.now_ms();
    if now_ms < manifest.taken_ms && above.is_none() {
        context.observer.warn(&format!(
            "this machine's clock is before the backup's time, {}: if the backup was restored before, fencing tokens may be \
             lower than that cluster's; see --revisions-above",
            manifest.taken
        ));
    }
    let highest = Revision(manifest.highest_revision.max(above.unwrap_or(0)));
    let floor = kvserver::revision_floor(highest, manifest.taken_ms, now_ms);
    let request = AdminCall::post("/v1/revisions", json!({"floor": floor.0}));
    let raised = AdminClient::new(context, DEFAULT_TIMEOUT).send_if_supported(&request).await;
    if !raised.map_err(|why| Error::Failed(format!("cannot raise the cluster's revisions: {why}")))? {
        context.observer.warn(
            "the cluster cannot raise its revisions before `flotilla upgrade finish`: if it replaces the backup's cluster, it \
             may repeat that one's ETags, fencing tokens and lease ids"
        );
    }
    Ok(())
}
