//! Runs the cluster's health checks. Each check is assigned to one node, and is reassigned when that node fails.
//!
//! ```text
//!   nodes that run checks, each on a lease ──┐
//!   checks in the registry ───────────────────┴─▶ assign to a node ──▶ probe periodically ──▶ store changes
//! ```
//! All nodes compute the same assignment from the same list. While their views of it differ, a check may briefly run on two
//! nodes, with the same result, or on none.

use crate::assignment::AssignedCheckRunners;
use crate::catalogue::RegistryCache;
use crate::check_runner::{CheckRunner, CheckRunnerContext};
use crate::keys::{CHECKERS, CHECKS, SPACE};
use crate::probe::HealthProber;
use crate::registry::Registry;
use client::{Client, Code, Error, LeaseId, NodeId, Value};
use common::task::SpawnBoxed;
use service_host::{Automation, Failure, Host, sleep_aligned};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// The health checks, which an operator can pause.
pub const HEALTH_CHECKS: Automation = Automation::new("health-checks", SPACE, CHECKS);

/// The TTL of a checker's lease, and its renewal interval.
const CHECKER_TTL: Duration = Duration::from_secs(6);
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Changes come in bursts; this delay batches them before the assignment is updated.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(50);

/// The delay before this node tries again to become a checker.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Stops a runner when it is dropped.
struct CheckRunnerGuard(AbortHandle);

impl Drop for CheckRunnerGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs the checks that are assigned to this node.
pub async fn run_checker(host: Host, catalogue: Arc<RegistryCache>) -> Result<(), Failure> {
    // A cluster without instances needs no registry space.
    let client = host.client().space(SPACE);
    let (leases, lease) = watch::channel(None);
    let context = CheckRunnerContext {
        registry: Registry::new(client.clone()),
        catalogue,
        prober: HealthProber::new()?.with_refusals(host.refusals()),
        lease,
    };
    tokio::select! {
        error = keep_checker_registered(&client, host.node(), &leases) => Err(error.into()),
        ended = run_assigned_checks(&host, &context) => ended,
    }
}

async fn run_assigned_checks(host: &Host, context: &CheckRunnerContext) -> Result<(), Failure> {
    let (mut assignment, mut tasks) = (AssignedCheckRunners::new(host.node()), JoinSet::new());
    let mut changes = context.catalogue.changes();
    loop {
        assignment.reconcile_runners(&context.catalogue, |id, check| {
            let runner = CheckRunner::new(context.clone(), id.clone(), check.clone());
            // After a pause the host starts this task again, but a runner could be polled before that.
            CheckRunnerGuard(tasks.spawn_boxed(host.run_unless_paused(runner.run_check_loop())))
        });
        while tasks.try_join_next().is_some() {}
        changes.changed().await?;
        sleep(DEBOUNCE_DELAY).await;
    }
}

/// Keeps this node registered as a checker, and publishes the lease of that registration.
async fn keep_checker_registered(
    client: &Client,
    node: NodeId,
    leases: &watch::Sender<Option<LeaseId>>,
) -> Error {
    let key = format!("{CHECKERS}{}", node.0);
    loop {
        match register_and_renew_checker(client, &key, leases).await {
            Ok(()) => {}
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => {
                client.pause_for_missing_space(RETRY_DELAY).await
            }
            Err(error) if error.retryable() => {
                tracing::debug!(%error, "cannot register this node for checks; retrying");
                sleep(RETRY_DELAY).await;
            }
            Err(error) => return error,
        }
    }
}

async fn register_and_renew_checker(
    client: &Client,
    key: &str,
    leases: &watch::Sender<Option<LeaseId>>,
) -> Result<(), Error> {
    // Read first, so that no lease is granted before the space exists.
    let before = client.get(key).await?;
    let mut lease = client.lease_near(key, CHECKER_TTL).await?;
    // Without the condition, a write from before a pause could attach the key to a lease that no task renews.
    let write = client.transaction().when(key, Value::unchanged(before.as_ref()));
    if !write.put_leased(key, "", lease.id()).commit().await?.held {
        return Ok(());
    }
    leases.send_replace(Some(lease.id()));
    while lease.keep_alive().await.is_ok() {
        sleep_aligned(HEARTBEAT).await;
    }
    Ok(())
}
