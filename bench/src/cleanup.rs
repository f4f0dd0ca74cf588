//! Removes a run's keys from a shared cluster, whether the run finished, failed or was interrupted.
//!
//! A write that arrives after its key was removed would stay forever. So every operation passes an [`OperationGate`], and cleanup
//! first closes it, which waits for operations in flight.

use crate::output::print_progress;
use anyhow::{Context, Result, bail};
use client::{Client, Error, Operation, Range, WritePrecondition};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

/// More than the number of operations ever in flight.
const PERMITS: u32 = 1 << 20;

/// How long operations in flight may take at the end of a run.
const CLOSE_TIME: Duration = Duration::from_secs(30);

/// The delay before a cleanup notice is printed.
const NOTICE: Duration = Duration::from_secs(1);

/// The keys and bytes per page during cleanup.
const PAGE_KEYS: u32 = 1_000;
const PAGE_BYTES: u32 = 1 << 20;

/// How a benchmark run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BenchOutcome<S> {
    /// The benchmark finished.
    Measured,
    /// This signal interrupted the run, and cleanup finished.
    Stopped(S),
    /// This signal interrupted the cleanup. The text says what remains and how to remove it.
    Left(S, String),
}

/// Admits operations until it is closed.
#[derive(Clone, Debug)]
pub(crate) struct OperationGate(Arc<Semaphore>);

impl OperationGate {
    fn open() -> Self {
        Self(Arc::new(Semaphore::new(PERMITS as usize)))
    }

    /// An operation is in flight until the permit is dropped. Never returns once the gate is closed.
    pub(crate) async fn acquire_permit(&self) -> SemaphorePermit<'_> {
        match self.0.acquire().await {
            Ok(pass) => pass,
            Err(_) => std::future::pending().await,
        }
    }

    /// Blocks new operations and waits for those in flight.
    pub(crate) async fn close(&self) -> Result<()> {
        let late = || format!("operations are still in flight {} s after the end", CLOSE_TIME.as_secs());
        // An inner error means that the gate is already closed.
        let all = timeout(CLOSE_TIME, self.0.acquire_many(PERMITS)).await.with_context(late)?;
        self.0.close();
        drop(all);
        Ok(())
    }
}

/// A client, and the gate that a run's operations pass.
#[derive(Clone, Debug)]
pub(crate) struct GatedClient {
    pub(crate) client: Client,
    pub(crate) gate: OperationGate,
}

impl GatedClient {
    /// With a new gate, which is open.
    pub(crate) fn new(client: Client) -> Self {
        Self { client, gate: OperationGate::open() }
    }

    pub(crate) async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let _pass = self.gate.acquire_permit().await;
        Ok(self.client.put(key, value).await.map(drop)?)
    }
}

/// A run's keys: those under `prefix` that `matches` accepts.
#[derive(Clone, Debug)]
pub(crate) struct RunKeys {
    pub(crate) prefix: String,
    pub(crate) matches: fn(&[u8]) -> bool,
}

impl RunKeys {
    /// All keys under `prefix`.
    pub(crate) fn under(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), matches: |_| true }
    }

    async fn remove(&self, client: &Client) -> Result<()> {
        let range = Range { page_records: PAGE_KEYS, page_bytes: PAGE_BYTES, ..Range::prefix(&self.prefix) };
        let mut scan = client.scan(range);
        while let Some(page) = scan.next_page().await? {
            let own = page.records.iter().filter(|record| (self.matches)(&record.key));
            let deletes = own.map(|record| Operation::delete(&record.key, WritePrecondition::Any));
            for reply in client.batch(deletes).await {
                match reply {
                    Ok(_) | Err(Error::NotFound) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}

/// Runs `work` until it finishes, fails or `stop` yields a signal, then removes `own`. A second signal skips the cleanup.
///
/// # Errors
/// The error of `work`, or else of the cleanup.
pub(crate) async fn run_with_cleanup<S>(
    GatedClient { client, gate }: &GatedClient,
    own: &[RunKeys],
    work: impl Future<Output = Result<()>>,
    mut stop: impl AsyncFnMut() -> S,
) -> Result<BenchOutcome<S>> {
    let mut work = pin!(work);
    let (done, mut signaled) = tokio::select! {
        // Work that is done counts, even if a signal comes at the same moment.
        biased;
        done = &mut work => (done.map(|()| BenchOutcome::Measured), false),
        signal = stop() => (Ok(BenchOutcome::Stopped(signal)), true),
    };
    let mut removing = pin!(async {
        gate.close().await?;
        for own in own {
            own.remove(client).await?;
        }
        anyhow::Ok(())
    });
    let removed: Result<()> = loop {
        tokio::select! {
            removed = &mut removing => break removed,
            signal = stop() => {
                if signaled {
                    return Ok(BenchOutcome::Left(signal, cleanup_hint(own)));
                }
                signaled = true;
                print_progress("the keys of this run are removed first; again to leave them")?;
            }
            () = sleep(NOTICE), if !signaled => {
                signaled = true;
                print_progress("removes the keys of this run")?;
            }
        }
    };
    match (done, removed) {
        (Ok(ended), Ok(())) => Ok(ended),
        (Err(error), Ok(())) => Err(error),
        (Ok(_), Err(error)) => bail!("{}: {error:#}", cleanup_hint(own)),
        (Err(error), Err(_)) => Err(error.context(cleanup_hint(own))),
    }
}

fn cleanup_hint(own: &[RunKeys]) -> String {
    let commands = own.iter().map(|own| format!("flotilla kv delete --prefix '{}'", own.prefix));
    format!("keys of this run may be left, remove them with {}", commands.collect::<Vec<_>>().join(" and "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Closing a gate waits for admitted operations and admits no more.
    #[tokio::test(start_paused = true)]
    async fn closing_waits_for_operations_in_flight() {
        let gate = OperationGate::open();
        let passed = Arc::new(AtomicBool::new(false));
        let (inner, done) = (gate.clone(), passed.clone());
        let in_flight = common::task::spawn(async move {
            let pass = inner.acquire_permit().await;
            sleep(Duration::from_secs(3)).await;
            done.store(true, Ordering::Relaxed);
            drop(pass);
        });
        sleep(Duration::from_secs(1)).await;
        gate.close().await.expect("it closes in time");
        assert!(passed.load(Ordering::Relaxed));
        in_flight.await.expect("no panic");
        timeout(Duration::from_secs(60), gate.acquire_permit()).await.expect_err("it is closed");
        gate.close().await.expect("once more");
    }
}
