//! Deletes old files from the bucket of `flotilla file send`.

use crate::wire::TRANSFERS_BUCKET;
use client::ClusterTime;
use proto::Code;
use service_host::{ClusterSettings, CustomSetting, Failure, Host};
use service_objects::{Condition, Error, ListRequest, ObjectPath, Objects};
use std::num::NonZeroU64;
use std::time::Duration;

pub(crate) const TRANSFER_TTL_MS: CustomSetting = CustomSetting::new::<NonZeroU64>(
    "transfer_ttl_ms",
    "86400000",
    "How long a file stays in the bucket `transfers`, which `flotilla file send` writes to. The nodes' longest value
     wins, unless `flotilla setting` sets one.",
).cluster_wide();

/// The bounds of the pause between sweeps, which is otherwise this node's value of the files' lifetime.
const SWEEP_INTERVAL_MS_MIN: u64 = 200;
const SWEEP_INTERVAL_MS_MAX: u64 = 60_000;

/// Safe on several nodes at once: each deletion is conditional.
pub(crate) async fn expire_transfers(host: Host) -> Result<(), Failure> {
    let Ok(objects) = Objects::existing(&host) else { return Ok(()) };
    let ttl_ms = host.custom_setting::<NonZeroU64>(&TRANSFER_TTL_MS).get();
    loop {
        tokio::time::sleep(Duration::from_millis(ttl_ms.clamp(SWEEP_INTERVAL_MS_MIN, SWEEP_INTERVAL_MS_MAX)))
            .await;
        match sweep(&host, &objects).await {
            Ok(())
            | Err(Error::NoSuchBucket | Error::Store(proto::Error { code: Code::UnknownSpace, .. })) => {}
            Err(error) => tracing::warn!(%error, "cannot delete expired transfers; retrying later"),
        }
    }
}

async fn sweep(host: &Host, objects: &Objects) -> Result<(), Error> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page =
            objects.list(TRANSFERS_BUCKET, &ListRequest { after: &after, ..ListRequest::default() }).await?;
        if page.entries.is_empty() {
            break;
        }
        let ttl_ms = ClusterSettings::for_deletion(host).await?.value(&TRANSFER_TTL_MS);
        let time = host.cluster_time().await?;
        for file in page.entries.iter().filter(|file| has_expired(time, file.info.modified_ms, ttl_ms)) {
            let path = ObjectPath::new(TRANSFERS_BUCKET, &file.key)?;
            match objects.delete(&path, &Condition::unchanged(&file.info)).await {
                Ok(true) => tracing::info!(
                    transfer_ttl_ms = ttl_ms,
                    "retention has deleted a file of `flotilla file send`"
                ),
                // A file that was written again since the listing starts a new lifetime.
                Ok(false) | Err(Error::PreconditionFailed) => {}
                Err(error) => return Err(error),
            }
        }
        next = page.next;
    }
    Ok(())
}

/// `modified_ms` is Unix time, which differs from cluster time.
fn has_expired(time: ClusterTime, modified_ms: u64, ttl_ms: u64) -> bool {
    time.has_passed(time.to_cluster_ms(modified_ms).saturating_add(ttl_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifetime_does_not_depend_on_the_wall_offset() {
        for offset_ms in [-5_000, 0, 5_000] {
            let time = ClusterTime::new(10_000, 10_000, offset_ms);
            let modified_ms = time.agreed_unix_ms() - 100;
            assert!(has_expired(time, modified_ms, 100) && !has_expired(time, modified_ms, 101));
        }
    }
}
