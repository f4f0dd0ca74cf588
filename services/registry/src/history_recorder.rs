//! Feeds a node's [`HealthHistory`] from its cache, and after a restart or an outage from other nodes.

use crate::history::{HealthHistory, SharedHealthHistory};
use crate::timeline::MINUTE_MS;
use client::Error;
use futures_util::future::join_all;
use service_host::{Failure, Host};
use service_recipes::{MirrorCursor, scan_prefix};
use service_registry_engine::{CHECKERS, RegistryCache, SPACE};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The history's route. No instance's path has this form, so it hides none.
pub(crate) const HISTORY_PATH: &str = "/-/health/history";

/// The pause between two updates is at least this, and `DEBOUNCE_FACTOR` times as long as the last update took.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(50);
const DEBOUNCE_FACTOR: u32 = 20;

/// How long the cache gets to catch up once the cluster answers; also the delay after a failure.
const CATCH_UP_DELAY: Duration = Duration::from_secs(1);

/// How many nodes are asked for their history, and how long they may take.
const PEERS_MAX: usize = 3;
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps `history` up to date.
pub(crate) async fn record_history(
    host: &Host,
    cache: &RegistryCache,
    history: &SharedHealthHistory,
) -> Result<(), Failure> {
    history.lock().stop_recording();
    // A cluster without instances gets no requests.
    let mut changes = cache.changes();
    apply_changes(cache, history, None);
    while history.lock().services.is_empty() {
        changes.changed().await?;
        apply_changes(cache, history, None);
    }
    let minutes = async {
        loop {
            let Err(error) = record_minutes(host, history).await;
            tracing::debug!(%error, "cannot read the registry; its health history has a gap");
            sleep(CATCH_UP_DELAY).await;
        }
    };
    tokio::select! {
        biased;
        ended = follow_cache(cache, history) => ended,
        never = minutes => never,
    }
}

/// The cluster's Unix time in ms, once all shards of the registry have answered. A cache alone cannot tell silence from an outage.
pub(crate) async fn confirm_available(host: &Host) -> Result<u64, Error> {
    scan_prefix(&host.client().space(SPACE), CHECKERS).await?;
    Ok(host.cluster_time().await?.agreed_unix_ms())
}

async fn follow_cache(cache: &RegistryCache, history: &SharedHealthHistory) -> Result<(), Failure> {
    let (mut changes, mut cursor) = (cache.changes(), MirrorCursor::default());
    loop {
        let began = Instant::now();
        apply_changes(cache, history, cache.changed_instances(&mut cursor));
        sleep(DEBOUNCE_DELAY.max(began.elapsed() * DEBOUNCE_FACTOR)).await;
        changes.changed().await?;
    }
}

/// Updates the instances in `changed`, or else all.
fn apply_changes(
    cache: &RegistryCache,
    history: &SharedHealthHistory,
    changed: Option<Vec<(String, String)>>,
) {
    let mut history = history.lock();
    let Some(names) = changed else {
        history.set_all_unregistered();
        for found in cache.iter_instances(None) {
            history.set_health(found.instance.service, found.instance.instance, found.health);
        }
        return;
    };
    for (service, instance) in names {
        match cache.snapshot_of([(Some(service.clone()), instance.clone())]).programs.pop() {
            Some(found) => history.set_health(service, instance, found.health),
            None => history.set_unregistered(&service, &instance),
        }
    }
}

/// Begins each minute, until the cluster fails to answer.
async fn record_minutes(host: &Host, history: &SharedHealthHistory) -> Result<Infallible, Error> {
    confirm_available(host).await?;
    sleep(CATCH_UP_DELAY).await;
    let mut has_gap = true;
    loop {
        let unix_ms = confirm_available(host).await?;
        let end = Instant::now() + Duration::from_millis(MINUTE_MS - unix_ms % MINUTE_MS);
        history.lock().begin_minute(unix_ms / MINUTE_MS);
        if has_gap {
            for recorded in fetch_peer_histories(host).await {
                history.lock().merge(recorded);
                has_gap = false;
            }
        }
        sleep_until(end).await;
        history.lock().stop_recording();
    }
}

/// The histories of the peers that answer.
async fn fetch_peer_histories(host: &Host) -> Vec<HealthHistory> {
    let peers = host.nodes().await.into_iter().flatten().filter(|node| node.id != host.node());
    let peers: Vec<_> = peers.take(PEERS_MAX).collect();
    let fetches = peers.into_iter().map(|node| async move {
        let path = format!("/v1/{SPACE}{HISTORY_PATH}");
        let body = timeout(PEER_TIMEOUT, host.look(&node.http, &path)).await.ok()?.ok()?;
        serde_json::from_slice::<HealthHistory>(&body).ok()
    });
    join_all(fetches).await.into_iter().flatten().collect()
}
