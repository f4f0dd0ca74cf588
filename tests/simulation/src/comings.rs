//! Membership changes: a new node joins during the workload, and one node is drained and removed, as an operator would do it.
//! Faults affect the new node like the others.

use crate::fleet::Fleet;
use crate::operator::Operator;
use crate::plan::Stream;
use hyper::Method;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How likely a node leaves once a newcomer was let in, and that it is the newcomer.
const LEAVING_PROBABILITY: f64 = 0.7;
const NEWCOMER_LEAVES_PROBABILITY: f64 = 0.4;

/// The pause before an operator asks again.
const PACE: Duration = Duration::from_millis(500);

/// How long a node that was removed may take to hear of it; then its power is cut.
const HEARING: Duration = Duration::from_secs(10);

/// How long it may take, once no faults happen any more, until it is certain whether a node is a member.
const CERTAINTY: Duration = Duration::from_secs(60);

/// What became of a node that is to leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Membership {
    Member,
    Removed,
}

/// See the module.
pub struct Comings {
    fleet: Arc<Fleet>,
    operator: Operator,
    rng: StdRng,
}

impl Comings {
    /// The comings and goings of the fleet's seed.
    pub fn new(fleet: &Arc<Fleet>, operator: &Operator) -> Self {
        let rng = Stream::Comings.rng(fleet.plan.seed, 1);
        Self { fleet: fleet.clone(), operator: operator.clone(), rng }
    }

    /// Lets nodes come and go for so long; when it returns, the node that should leave has left or stays.
    pub async fn run(mut self, time: Duration) {
        let Some(newcomer) = self.fleet.newcomer() else { return };
        let until = Instant::now() + time;
        sleep(time.mul_f64(self.rng.random_range(0.02..0.4))).await;
        self.fleet.tally.count("joined");
        // It may take a while: the node that lets it in may be cut off, or down.
        let fleet = self.fleet.clone();
        common::task::spawn(async move { fleet.let_in(newcomer).await });
        sleep(time.mul_f64(self.rng.random_range(0.1..0.4))).await;
        if !self.rng.random_bool(LEAVING_PROBABILITY) {
            return;
        }
        let leaver = match self.rng.random_bool(NEWCOMER_LEAVES_PROBABILITY) {
            true => newcomer,
            false => self.fleet.nodes().choose(&mut self.rng).copied().unwrap_or(newcomer),
        };
        self.fleet.trace.note(format_args!("n{leaver} is to leave"));
        self.fleet.tally.count("drained");
        self.remove(leaver, until).await;
    }

    /// Drains and removes a node; where that takes too long, it stays.
    async fn remove(&mut self, node: u64, until: Instant) {
        while self.operator.act_on(node, "drain", &mut self.rng).await != Some(200) {
            if Instant::now() >= until {
                return self.keep(node).await;
            }
            sleep(PACE).await;
        }
        // From here on it may find itself removed whatever its operator hears.
        self.fleet.expect_leaving(node, true);
        loop {
            match self.ask_to_remove(node).await {
                Some(200 | 404) => return self.removed(node).await,
                _ if Instant::now() >= until => return self.keep(node).await,
                _ => sleep(PACE).await,
            }
        }
    }

    /// Has a node stay, unless it turns out that it was removed. No faults happen any more, or soon.
    async fn keep(&mut self, node: u64) {
        let certainly = async {
            loop {
                match self.operator.act_on(node, "undrain", &mut self.rng).await {
                    // Even if it was never drained. No removal still in flight can take effect: each is fenced to an earlier
                    // epoch.
                    Some(200) => return Membership::Member,
                    Some(404) => return Membership::Removed,
                    _ => sleep(PACE).await,
                }
            }
        };
        match timeout(CERTAINTY, certainly).await {
            Ok(Membership::Removed) if self.fleet.is_leaving(node) => self.removed(node).await,
            Ok(_) => self.fleet.expect_leaving(node, false),
            // Whether the cluster comes to rest is judged by others.
            Err(_) => self.fleet.trace.note(format_args!("no node says whether n{node} is a member")),
        }
    }

    async fn removed(&mut self, node: u64) {
        let newcomer = self.fleet.newcomer() == Some(node);
        self.fleet.tally.count(if newcomer { "newcomer removed" } else { "founder removed" });
        self.fleet.dismiss(node, HEARING).await;
    }

    /// Asks any running node to remove `node` at the epoch of its map; returns the status.
    async fn ask_to_remove(&mut self, node: u64) -> Option<u16> {
        let target = *self.fleet.up().choose(&mut self.rng)?;
        let epoch = self.operator.map(target).await?["epoch"].as_u64()?;
        let path = format!("/v1/cluster/nodes/{node}");
        Some(self.operator.ask_at(target, Method::DELETE, &path, epoch).await?.0)
    }
}
