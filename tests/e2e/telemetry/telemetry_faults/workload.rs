//! Runs senders of numbered items. Each repeats a batch, at other nodes, until it is acknowledged, and only then sends the next.

use crate::support::until;
use reqwest::{RequestBuilder, StatusCode};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tests::{Dice, TEST_TIMEOUT};
use tokio::time::{Instant, sleep, timeout};

/// A sender gives up on a node early, so that its first copy often arrives after the second. The timeout then grows.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const BATCH_ITEMS_MAX: u64 = 4;

/// A node's addresses.
pub(crate) struct Endpoint {
    pub(crate) http: String,
    pub(crate) syslog: String,
}

/// One protocol's way to deliver items.
pub(crate) trait Sender {
    /// The longest pause between batches.
    const PAUSE_MS_MAX: u64;

    /// Returns `Some` if all items are acknowledged. It may be cancelled.
    fn send(
        &mut self,
        http: &reqwest::Client,
        node: &Endpoint,
        numbers: Range<u64>,
    ) -> impl Future<Output = Option<()>> + Send;
}

pub(crate) struct Workload {
    pub(crate) endpoints: Vec<Endpoint>,
    /// Keeps connections, as real senders do.
    pub(crate) http: reqwest::Client,
    /// The acknowledged batches of each sender.
    batches: Vec<AtomicU64>,
    resends: AtomicU64,
    is_stopped: AtomicBool,
}

impl Workload {
    pub(crate) fn new(endpoints: Vec<Endpoint>, senders: usize) -> Self {
        Self {
            endpoints,
            http: reqwest::Client::builder()
                .no_proxy()
                .tls_certs_only([])
                .build()
                .expect("a client without certificates"),
            batches: (0..senders).map(|_| AtomicU64::new(0)).collect(),
            resends: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Sends until [`stop`](Self::stop), and returns the number of items. All of them are acknowledged.
    pub(crate) async fn run<S: Sender>(self: Arc<Self>, index: usize, seed: u64, mut sender: S) -> u64 {
        let (mut dice, nodes) = (Dice::from_seed(seed), self.endpoints.len() as u64);
        let (mut count, mut node) = (0, dice.within(0..nodes));
        while !self.is_stopped.load(Relaxed) {
            let numbers = count..count + dice.within(1..BATCH_ITEMS_MAX + 1);
            let (start, mut attempt_timeout) = (Instant::now(), FIRST_TIMEOUT);
            loop {
                match timeout(
                    attempt_timeout,
                    sender.send(&self.http, &self.endpoints[node as usize], numbers.clone()),
                )
                .await
                {
                    Ok(Some(())) => break,
                    Ok(None) => sleep(RETRY_DELAY).await,
                    Err(_) => attempt_timeout += FIRST_TIMEOUT,
                }
                assert!(
                    start.elapsed() < 2 * TEST_TIMEOUT,
                    "no node acknowledges {numbers:?} of sender {index}"
                );
                self.resends.fetch_add(1, Relaxed);
                node = (node + dice.within(1..nodes)) % nodes;
            }
            count = numbers.end;
            self.batches[index].fetch_add(1, Relaxed);
            // Otherwise a node that has had a fault would stay without senders.
            if dice.within(0..20) == 0 {
                node = dice.within(0..nodes);
            }
            sleep(Duration::from_millis(dice.within(0..S::PAUSE_MS_MAX))).await;
        }
        count
    }

    /// Waits until each sender has begun and finished a batch.
    pub(crate) async fn await_progress(&self, when: &str) {
        let before = Vec::from_iter(self.batches.iter().map(|count| count.load(Relaxed)));
        let has_progressed =
            || self.batches.iter().zip(&before).all(|(count, before)| count.load(Relaxed) >= before + 2);
        until(&format!("all senders progress {when}"), async || has_progressed()).await;
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    pub(crate) fn resends(&self) -> u64 {
        self.resends.load(Relaxed)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let batches: u64 = self.batches.iter().map(|count| count.load(Relaxed)).sum();
        write!(formatter, "{batches} batches and {} resends", self.resends())
    }
}

/// The body of a successful response, or `None` if the request may be repeated.
///
/// # Panics
/// On a status that tells stock senders to drop their data.
pub(crate) async fn try_request(request: RequestBuilder) -> Option<String> {
    let response = request.send().await.ok()?;
    let (status, body) = (response.status(), response.text().await.ok()?);
    assert!(!status.is_client_error() || status == StatusCode::TOO_MANY_REQUESTS, "{status}: {body}");
    status.is_success().then_some(body)
}
