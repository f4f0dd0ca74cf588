//! Writes that go on while a disaster strikes.

use crate::operations::procedures::installation::Installation;
use crate::support::{Api, until};
use common::task::SpawnBoxed;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tests::rounds;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const WRITERS: usize = 4;

/// The writes of a burst, and a writer's pause after each. The full rounds keep this pace throughout.
const BURST_WRITES: usize = 60 * WRITERS;
const BURST_INTERVAL: Duration = Duration::from_millis(50);

/// The pause between bursts, while a runbook mostly waits for timeouts.
const STEADY_INTERVAL: Duration = Duration::from_millis(400);

/// Writers of new keys in the space `load`, through all nodes in turn. Each key's value is its name.
pub struct BackgroundLoad {
    acknowledged: watch::Sender<BTreeSet<String>>,
    /// Attempts since the last burst began.
    writes: Arc<AtomicUsize>,
    _writers: JoinSet<()>,
}

impl BackgroundLoad {
    /// Begins with a [burst](Self::burst).
    pub async fn start(installation: &Installation) -> Self {
        installation.create("/v1/spaces", &json!({"name": "load"})).await;
        let (acknowledged, mut writers) = (watch::Sender::new(BTreeSet::new()), JoinSet::new());
        let writes = Arc::new(AtomicUsize::new(0));
        for writer in 0..WRITERS {
            let writes = Arc::clone(&writes);
            let (acknowledged, seeds) = (acknowledged.clone(), installation.cluster.seeds());
            let nodes = Vec::from_iter(
                seeds.iter().map(|it| Api::new(it).with_token(&installation.credentials.token)),
            );
            writers.spawn_boxed(async move {
                for (number, node) in nodes.iter().cycle().enumerate() {
                    let key = format!("load/{writer}/{number}");
                    let put =
                        node.request(&format!("PUT /v1/spaces/load/kv/{key}?timeout=2000")).body(key.clone());
                    if put.send().await.is_ok_and(|reply| reply.status().is_success()) {
                        acknowledged.send_if_modified(|keys| keys.insert(key));
                    }
                    let is_burst = rounds(true, writes.fetch_add(1, Ordering::Relaxed) < BURST_WRITES);
                    sleep(if is_burst { BURST_INTERVAL } else { STEADY_INTERVAL }).await;
                }
            });
        }
        let load = Self { acknowledged, writes, _writers: writers };
        load.burst().await;
        load
    }

    /// Raises the pace for a few seconds, so that a fault hits a busy cluster. Returns once writes are being acknowledged.
    pub async fn burst(&self) {
        self.writes.store(0, Ordering::Relaxed);
        let target = self.acknowledged.borrow().len() + 10 * WRITERS;
        until("writes are acknowledged", async || self.acknowledged.borrow().len() >= target).await;
    }

    pub fn acknowledged(&self) -> BTreeSet<String> {
        self.acknowledged.borrow().clone()
    }

    pub fn stop(self) -> BTreeSet<String> {
        self.acknowledged()
    }
}

/// Those of `acknowledged` that the cluster lacks.
pub async fn missing_keys(installation: &Installation, acknowledged: &BTreeSet<String>) -> Vec<String> {
    let (mut missing, mut cursor) = (acknowledged.clone(), String::new());
    loop {
        let page =
            installation.get_json(&format!("/v1/spaces/load/kv?prefix=load/&limit=1000{cursor}")).await;
        for entry in page["keys"].as_array().expect("keys") {
            assert_eq!(entry["key"], entry["value"]);
            missing.remove(entry["key"].as_str().expect("a key"));
        }
        let Some(next) = page["cursor"].as_str() else { return Vec::from_iter(missing) };
        cursor = format!("&cursor={next}");
    }
}
