//! Writes that go on while a disaster strikes.

use crate::operations::procedures::installation::Installation;
use crate::support::{Api, until};
use common::task::SpawnBoxed;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const WRITERS: usize = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// Writers of new keys in the space `load`, through all nodes in turn. Each key's value is its name.
pub struct BackgroundLoad {
    acknowledged: watch::Sender<BTreeSet<String>>,
    _writers: JoinSet<()>,
}

impl BackgroundLoad {
    /// Returns once writes are being acknowledged.
    pub async fn start(installation: &Installation) -> Self {
        installation.create("/v1/spaces", &json!({"name": "load"})).await;
        let (acknowledged, mut writers) = (watch::Sender::new(BTreeSet::new()), JoinSet::new());
        for writer in 0..WRITERS {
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
                    sleep(WRITE_INTERVAL).await;
                }
            });
        }
        until("writes are acknowledged", async || acknowledged.borrow().len() >= 10 * WRITERS).await;
        Self { acknowledged, _writers: writers }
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
