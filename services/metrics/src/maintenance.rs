//! Maintains the series store by the cluster's retention.

use crate::settings::cluster_config;
use service_host::{ClusterSettings, Failure, Host, sleep_aligned};
use service_series::SeriesStore;
use std::convert::Infallible;
use std::time::Duration;

/// How soon a node accepts the older samples that a longer retention allows.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn maintain_store(store: SeriesStore, host: Host) -> Result<(), Failure> {
    let load_config = || async { Ok(cluster_config(&host, &ClusterSettings::for_deletion(&host).await?)) };
    match tokio::join!(store.run_maintenance_with(host.node(), load_config), follow_retention(&store, &host))
        .0 {}
}

/// Every node refuses samples that are too old to keep, and must judge that by the cluster's retention.
async fn follow_retention(store: &SeriesStore, host: &Host) -> Infallible {
    loop {
        match ClusterSettings::last_known(host).await {
            Ok(cluster) => store.configure(cluster_config(host, &cluster)),
            Err(error) => tracing::debug!(%error, "the retention of metrics was not refreshed"),
        }
        sleep_aligned(FOLLOW_INTERVAL).await;
    }
}
