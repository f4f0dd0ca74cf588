//! The requests that are timed. Each goes to one node, and is repeated there after an error. None is abandoned for a fresh attempt, so a
//! request that hangs fails the check.

use crate::fleet::{Fleet, client_host};
use crate::partial_faults::OUTAGE_MAX;
use crate::trace::Trace;
use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use hyper::Method;
use simulated_cluster::http_address;
use simulated_http::{Http, Message};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Reads take these keys in turn, so a value has left memory again before its next read.
const COLD_KEYS: u64 = 16;

/// It takes more than 5 s on each narrow link.
const LARGE_VALUE_BYTES: usize = 256 << 10;

const REQUEST_INTERVAL: Duration = Duration::from_millis(400);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The limit for requests that only prepare a check.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct TimedRequests {
    http: Http,
    trace: Trace,
    reads: Cell<u64>,
    attempts: Cell<u64>,
    successes: Cell<u64>,
}

impl TimedRequests {
    pub(super) fn new(fleet: &Fleet) -> Self {
        Self {
            http: Http::new(fleet.network.host(&client_host(1))),
            trace: fleet.trace.clone(),
            reads: Cell::new(0),
            attempts: Cell::new(0),
            successes: Cell::new(0),
        }
    }

    /// How many were sent, and how many succeeded.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.attempts.get(), self.successes.get())
    }

    pub(super) async fn write_cold_values(&self) -> Result<(), String> {
        for key in 0..COLD_KEYS {
            self.send(1, Method::PUT, &format!("/v1/kv/cold-{key}"), cold_value(key), SETUP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// One attempt, which need not succeed: it is there to fill a link.
    pub(super) async fn write_large_value(&self, node: u64) {
        let request = message(node, Method::PUT, "/v1/kv/large", "x".repeat(LARGE_VALUE_BYTES));
        drop(self.http.exchange(&request).await);
    }

    pub(super) async fn transfer_leadership(&self, node: u64) -> Result<(), String> {
        let body = format!(r#"{{"node":{node}}}"#);
        self.send(node, Method::POST, "/v1/cluster/groups/1/lead", body, SETUP_TIMEOUT).await.map(drop)
    }

    /// Writes, and reads cold values, through each of `nodes` for `length`, and at least once.
    pub(super) async fn write_and_read(
        &self,
        nodes: &[u64],
        length: Duration,
        write_limit: Duration,
    ) -> Result<(), String> {
        let until = Instant::now() + length;
        let clients = nodes
            .iter()
            .map(|node| try_join(self.write_until(*node, until, write_limit), self.read_until(*node, until)));
        try_join_all(clients).await.map(drop)
    }

    async fn write_until(&self, node: u64, until: Instant, limit: Duration) -> Result<(), String> {
        let path = format!("/v1/kv/written-{node}?timeout={}", limit.as_millis());
        loop {
            self.send(node, Method::PUT, &path, "v".to_owned(), limit).await?;
            if Instant::now() >= until {
                return Ok(());
            }
            sleep(REQUEST_INTERVAL).await;
        }
    }

    async fn read_until(&self, node: u64, until: Instant) -> Result<(), String> {
        loop {
            let key = self.reads.replace(self.reads.get() + 1) % COLD_KEYS;
            let value = self
                .send(node, Method::GET, &format!("/v1/kv/cold-{key}"), String::new(), OUTAGE_MAX)
                .await?;
            if value != cold_value(key) {
                return Err(format!("n{node} has returned {value:?} for cold-{key}"));
            }
            if Instant::now() >= until {
                return Ok(());
            }
            sleep(REQUEST_INTERVAL).await;
        }
    }

    /// The body of the first success, which must come within `limit`.
    async fn send(
        &self,
        node: u64,
        method: Method,
        path: &str,
        body: String,
        limit: Duration,
    ) -> Result<Bytes, String> {
        let (request, began_s) =
            (message(node, method.clone(), path, body), self.trace.now_ns() as f64 / 1e9);
        let mut last = "none".to_owned();
        let attempts = async {
            loop {
                self.attempts.set(self.attempts.get() + 1);
                last = match self.http.exchange(&request).await {
                    Ok(reply) if reply.status.is_success() => return reply.body,
                    Ok(reply) => String::from_utf8_lossy(&reply.body).into_owned(),
                    Err(error) => format!("{error:?}"),
                };
                sleep(RETRY_PAUSE).await;
            }
        };
        let reply = timeout(limit, attempts).await;
        self.successes.set(self.successes.get() + u64::from(reply.is_ok()));
        reply.map_err(|_| {
            format!(
                "{method} {path} at n{node}, sent at {began_s:.3} s, took over {limit:?}; last error: {last}"
            )
        })
    }
}

fn cold_value(key: u64) -> String {
    format!("{key:.<100}")
}

fn message(node: u64, method: Method, path: &str, body: String) -> Message {
    let headers = vec![("content-type", "application/json".to_owned())];
    Message { address: http_address(node), method, path: path.to_owned(), headers, body: body.into() }
}
