//! What a workload uses: the cluster, the run's clock, its own random numbers, and timed requests.

use crate::cluster::{Cluster, Port};
use crate::model::{LIVENESS_TIMEOUT, Span};
use crate::plan::Plan;
use crate::protocol::{Connection, Response};
use crate::timeline::Timeline;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a client waits for a node that runs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a client waits for a paused node. The node still finds the request when it resumes.
const PAUSED_REQUEST_TIMEOUT: Duration = Duration::from_millis(300);

/// The probability that a client that drew a paused node uses it.
const PAUSED_NODE_PROBABILITY: f64 = 0.25;

/// See the module. Each workload has its own.
pub(crate) struct Context {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) node_count: usize,
    /// When all faults have ended and the workloads begin to settle.
    pub(crate) duration: Duration,
    /// The instant from which all times in histories count.
    pub(crate) origin: Instant,
    timeline: Arc<Mutex<Timeline>>,
    rng: Mutex<StdRng>,
    last_error: Mutex<Option<String>>,
}

impl Context {
    pub(crate) fn new(
        cluster: Arc<dyn Cluster>,
        plan: &Plan,
        timeline: Arc<Mutex<Timeline>>,
        origin: Instant,
        seed: u64,
    ) -> Self {
        let (node_count, duration, rng) =
            (plan.node_count, plan.duration, StdRng::seed_from_u64(seed).into());
        Self { cluster, node_count, duration, origin, timeline, rng, last_error: Mutex::default() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Whether the run still lasts for at least this long.
    pub(crate) fn has_time_for(&self, length: Duration) -> bool {
        self.now() + length < self.duration
    }

    pub(crate) fn is_running(&self) -> bool {
        self.has_time_for(Duration::ZERO)
    }

    /// Whether the cluster has had all the time that it gets to settle after the last fault.
    pub(crate) fn is_overdue(&self) -> bool {
        self.now() > self.duration + LIVENESS_TIMEOUT
    }

    pub(crate) fn timeline(&self) -> MutexGuard<'_, Timeline> {
        lock(&self.timeline)
    }

    pub(crate) fn is_paused(&self, node: usize) -> bool {
        let now = self.now();
        self.timeline().was_paused(node, now, now)
    }

    pub(crate) fn random<T: SampleUniform>(&self, range: impl SampleRange<T>) -> T {
        lock(&self.rng).random_range(range)
    }

    pub(crate) fn chance(&self, probability: f64) -> bool {
        lock(&self.rng).random_bool(probability)
    }

    pub(crate) async fn sleep_ms(&self, range: RangeInclusive<u64>) {
        sleep(Duration::from_millis(self.random(range))).await;
    }

    /// A random node, usually one that runs.
    pub(crate) fn pick_node(&self) -> usize {
        loop {
            let node = self.random(0..self.node_count);
            if !self.is_paused(node) || self.chance(PAUSED_NODE_PROBABILITY) {
                return node;
            }
        }
    }

    pub(crate) async fn connect(&self, node: usize, port: Port) -> io::Result<Connection> {
        self.cluster.connect(node, port).await.map(Connection::new)
    }

    /// Sends one HTTP request on a new connection.
    pub(crate) async fn http(
        &self,
        node: usize,
        port: Port,
        method: &str,
        path: &str,
        body: &str,
    ) -> io::Result<Response> {
        self.connect(node, port).await?.http(method, path, body).await
    }

    /// Times a request to a node. The reply is `None` if the outcome is unknown.
    pub(crate) async fn call<T>(
        &self,
        node: usize,
        request: impl Future<Output = io::Result<T>>,
    ) -> (Span, Option<T>) {
        let (sent, mut request) = (self.now(), pin!(request));
        let reply = loop {
            match timeout(PAUSED_REQUEST_TIMEOUT, &mut request).await {
                Ok(reply) => break reply,
                Err(elapsed) if self.is_paused(node) || self.now() > sent + REQUEST_TIMEOUT => {
                    break Err(elapsed.into());
                }
                Err(_) => {}
            }
        };
        (Span { sent, received: self.now() }, self.ok(node, reply))
    }

    /// Repeats an idempotent request at random nodes until it succeeds.
    pub(crate) async fn retry<T, F: Future<Output = io::Result<T>>>(
        &self,
        request: impl Fn(usize) -> F,
    ) -> io::Result<T> {
        let deadline = self.now() + LIVENESS_TIMEOUT;
        while self.now() < deadline {
            let node = self.pick_node();
            if let (_, Some(reply)) = self.call(node, request(node)).await {
                return Ok(reply);
            }
            self.sleep_ms(100..=300).await;
        }
        let last = self.last_error().unwrap_or_default();
        Err(io::Error::other(format!("a request failed for {LIVENESS_TIMEOUT:?}, last {last}")))
    }

    /// Repeats an idempotent request to the nodes' HTTP API until it succeeds.
    pub(crate) async fn retry_http(&self, method: &str, path: &str, body: &str) -> io::Result<Response> {
        self.retry(|node| async move { self.http(node, Port::Http, method, path, body).await?.success() })
            .await
    }

    /// Turns an error into an unknown outcome, and keeps it to explain a workload that fails.
    pub(crate) fn ok<T>(&self, node: usize, result: io::Result<T>) -> Option<T> {
        let keep = |error| {
            if !self.is_paused(node) {
                *lock(&self.last_error) = Some(format!("at {:.2?} from n{}: {error}", self.now(), node + 1));
            }
        };
        result.map_err(keep).ok()
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        lock(&self.last_error).clone()
    }
}

/// Locks a mutex. No critical section of this crate leaves its data inconsistent when it panics.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
