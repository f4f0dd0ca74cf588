//! Nodes that go and come back: away for so long that they count as dead, or drained and taken back at once. Their disks are slow
//! meanwhile, so that a node is given replicas again while it still drops those that it had.

use crate::fleet::Fleet;
use crate::operator::Operator;
use crate::plan::Stream;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How likely nodes do so in a run.
const PROBABILITY: f64 = 0.5;

/// The longest sync of a node's disk meanwhile, in milliseconds.
const SYNC_MS_MAX: u64 = 1_500;

/// The interval between polls of a node.
const PACE: Duration = Duration::from_millis(500);

/// See the module.
pub struct NodeReturns {
    fleet: Arc<Fleet>,
    operator: Operator,
    rng: StdRng,
}

impl NodeReturns {
    /// Those of the fleet's seed.
    pub fn new(fleet: &Arc<Fleet>, operator: &Operator) -> Self {
        let rng = Stream::Returns.rng(fleet.plan.seed, 0);
        Self { fleet: fleet.clone(), operator: operator.clone(), rng }
    }

    /// Has nodes go and come back for so long; all are back when it returns.
    pub async fn run(mut self, time: Duration) {
        if !self.rng.random_bool(PROBABILITY) {
            return;
        }
        let until = Instant::now() + time;
        loop {
            sleep(Duration::from_millis(self.rng.random_range(1_000..10_000))).await;
            let nodes = self.fleet.nodes();
            let Some(&node) = nodes.choose(&mut self.rng).filter(|_| Instant::now() < until) else { return };
            if self.fleet.is_leaving(node) {
                continue;
            }
            let sync_delay = Duration::from_millis(self.rng.random_range(0..SYNC_MS_MAX));
            let away = Duration::from_millis(self.rng.random_range(0..8_000));
            match self.fleet.plan.dead_after_ms {
                Some(ms) if self.rng.random_bool(0.6) => {
                    self.absent(node, Duration::from_millis(ms) + away, sync_delay).await;
                }
                _ => self.drained(node, away, sync_delay).await,
            }
            self.fleet.disk(node).set_sync_delay(self.fleet.plan.sync_delay);
        }
    }

    /// Cuts a node's power for so long.
    async fn absent(&mut self, node: u64, away: Duration, sync_delay: Duration) {
        self.fleet.tally.count("absent until dead");
        self.fleet.crash(node, self.rng.random(), true).await;
        sleep(away).await;
        self.fleet.disk(node).set_sync_delay(sync_delay);
        self.fleet.start_or_lose(node).await;
        sleep(away).await;
    }

    /// Drains a node, and takes it back after so long, whichever of its replicas have gone by then.
    async fn drained(&mut self, node: u64, away: Duration, sync_delay: Duration) {
        self.fleet.disk(node).set_sync_delay(sync_delay);
        if self.operator.act_on(node, "drain", &mut self.rng).await != Some(200) {
            return;
        }
        self.fleet.tally.count("drained for a while");
        sleep(away).await;
        // 404 where it was removed meanwhile.
        while !matches!(self.operator.act_on(node, "undrain", &mut self.rng).await, Some(200 | 404)) {
            sleep(PACE).await;
        }
        sleep(away).await;
    }
}
