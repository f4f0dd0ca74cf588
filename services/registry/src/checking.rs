//! Runs the cluster's health checks. Each check is assigned to one node, and is reassigned when that node fails.
//!
//! ```text
//!   nodes that run checks, each on a lease ──┐
//!   checks in the registry ───────────────────┴─▶ assign to a node ──▶ probe periodically ──▶ store changes
//! ```
//! All nodes compute the same assignment from the same list. While their views of it differ, a check may briefly run on two
//! nodes, with the same result, or on none.

use crate::SPACE;
use crate::assignment::Assignment;
use crate::catalogue::Catalogue;
use crate::check_runner::{CheckRunner, RunnerContext};
use crate::keys::CHECKERS;
use crate::probe::Prober;
use crate::registry::Registry;
use client::{Client, Code, Error, LeaseId, NodeId, Value};
use service_host::{Failure, Host};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// The TTL of a checker's lease, and its renewal interval.
const LIFETIME: Duration = Duration::from_secs(6);
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Changes come in bursts; this delay batches them before the assignment is updated.
const GATHERING_TIME: Duration = Duration::from_millis(50);

/// The delay before this node tries again to become a checker.
const PAUSE: Duration = Duration::from_secs(1);

/// Stops a runner when it is dropped.
struct RunnerHandle(AbortHandle);

impl Drop for RunnerHandle {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs the checks that are assigned to this node.
pub(crate) async fn make_checks(host: Host, catalogue: Arc<Catalogue>) -> Result<(), Failure> {
    // A cluster without instances needs no registry space.
    let client = host.client().space(SPACE);
    let (leases, lease) = watch::channel(None);
    let context =
        RunnerContext { registry: Registry::new(client.clone()), catalogue, prober: Prober::new()?, lease };
    tokio::select! {
        error = be_there(&client, host.node(), &leases) => Err(error.into()),
        ended = run_assigned(&host, &context) => ended,
    }
}

async fn run_assigned(host: &Host, context: &RunnerContext) -> Result<(), Failure> {
    let (mut assignment, mut tasks) = (Assignment::new(host.node()), JoinSet::new());
    let mut changes = context.catalogue.changes();
    loop {
        assignment.update(&context.catalogue, |id, check| {
            let runner = CheckRunner::new(context.clone(), id.clone(), check.clone());
            // After a pause the host starts this task again, but a runner could be polled before that.
            RunnerHandle(tasks.spawn(host.unless_paused(runner.run())))
        });
        while tasks.try_join_next().is_some() {}
        changes.changed().await?;
        sleep(GATHERING_TIME).await;
    }
}

/// Keeps this node registered as a checker, and publishes the lease of that registration.
async fn be_there(client: &Client, node: NodeId, leases: &watch::Sender<Option<LeaseId>>) -> Error {
    let key = format!("{CHECKERS}{}", node.0);
    loop {
        match say_so(client, &key, leases).await {
            Ok(()) => {}
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => sleep(PAUSE).await,
            Err(error) if error.retryable() => sleep(PAUSE).await,
            Err(error) => return error,
        }
    }
}

async fn say_so(client: &Client, key: &str, leases: &watch::Sender<Option<LeaseId>>) -> Result<(), Error> {
    // Read first, so that no lease is granted before the space exists.
    let before = client.get(key).await?;
    let mut lease = client.lease_near(key, LIFETIME).await?;
    // Without the condition, a write from before a pause could attach the key to a lease that no task renews.
    let write = client.transaction().when(key, Value::unchanged(before.as_ref()));
    if !write.put_leased(key, "", lease.id()).commit().await?.held {
        return Ok(());
    }
    leases.send_replace(Some(lease.id()));
    while lease.keep_alive().await.is_ok() {
        sleep(HEARTBEAT).await;
    }
    Ok(())
}
