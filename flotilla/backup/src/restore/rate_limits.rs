//! Brings the backup's rate limits into the cluster.

use crate::cluster::connector::Context;
use crate::error::Result;
use crate::format::manifest::BackupManifest;
use kvserver::service::{RateLimitsJson, SpaceJson};
use proto::RateLimitSubject;
use serde_json::json;

/// Sets the limits of the `restored` spaces under their new names, and of the tokens if those are restored. A whole backup also
/// brings the limits of spaces that did not exist yet. A limit that the cluster has already stays.
pub(super) async fn restore_rate_limits(
    context: &Context,
    manifest: &BackupManifest,
    restored: &[SpaceJson],
    is_whole: bool,
) -> Result<()> {
    if manifest.rate_limits.is_empty() {
        return Ok(());
    }
    let in_cluster = |subject: RateLimitSubject| {
        if subject.is_token {
            return restored.iter().any(|space| space.name == access::SPACE).then_some(subject);
        }
        match manifest.spaces.iter().find(|space| space.name == subject.name) {
            Some(old) => restored
                .iter()
                .find(|space| space.id == old.id)
                .map(|space| RateLimitSubject::space(&space.name)),
            None => is_whole.then_some(subject),
        }
    };
    let existing = context.get::<RateLimitsJson>(RateLimitsJson::PATH).await?.by_subject();
    for (subject, rate) in manifest.rate_limits.by_subject() {
        if let Some(subject) = in_cluster(subject).filter(|subject| !existing.contains_key(subject)) {
            context
                .put(RateLimitsJson::PATH, json!({ (subject.kind()): subject.name, "per_second": rate }))
                .await?;
        }
    }
    Ok(())
}
