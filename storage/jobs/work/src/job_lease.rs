//! The leases by which a worker holds its tasks: one per job, in the job's shard, so that a claim and the writes that it
//! fences commit in one shard. A lease is renewed while a task of the job is held, and briefly afterwards for the next one.

use client::{Client, Error, GroupId, Lease, LeaseId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// The lease's TTL: how long an unreachable worker keeps its tasks.
pub(crate) const LEASE_TTL: Duration = Duration::from_secs(6);

/// Divisors of the TTL: a lease is renewed after the first fraction, and the worker abandons its tasks when the second is
/// left. The rest, 3 s, is the longest pause that a worker always survives with its tasks.
const RENEWAL_DIVISOR: u32 = 4;
const MARGIN_DIVISOR: u32 = 4;

/// How long an idle lease is kept for the next task.
const LINGER: Duration = Duration::from_secs(10);

/// The delay after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A lease that is renewed until it is dropped or lost.
#[derive(Debug)]
pub(crate) struct WorkerJobLease {
    lease_id: LeaseId,
    /// When the worker abandons its tasks unless the lease is renewed; `None` once it has.
    deadline: watch::Receiver<Option<Instant>>,
    /// Dropping this revokes the lease.
    _end: oneshot::Sender<()>,
}

impl WorkerJobLease {
    async fn grant(client: &Client, near: &str) -> Result<Self, Error> {
        let lease = client.lease_near(near, LEASE_TTL).await?;
        let (id, (deadline_sender, deadline)) = (lease.id(), watch::channel(Some(renewal_deadline(&lease))));
        let (end, ended) = oneshot::channel();
        common::task::spawn(async move {
            let mut lease = lease;
            tokio::select! {
                () = renew_until_lost(&mut lease, &deadline_sender) => {
                    deadline_sender.send_replace(None);
                }
                // Resolves when the sender is dropped.
                _ = ended => {}
            }
            if let Err(error) = lease.revoke().await {
                tracing::debug!(lease = %id, %error, "cannot revoke an unused lease; it will expire");
            }
        });
        Ok(Self { lease_id: id, deadline, _end: end })
    }

    pub(crate) fn lease_id(&self) -> LeaseId {
        self.lease_id
    }

    /// Reads the clock, so it is right directly after a pause, before the task that renews the lease has run.
    pub(crate) fn is_lost(&self) -> bool {
        self.deadline.borrow().is_none_or(|deadline| deadline <= Instant::now())
    }

    /// Resolves when the lease has expired, or is about to.
    pub(crate) async fn wait_until_lost(&self) {
        // An error means that the renewal task has ended.
        drop(self.deadline.clone().wait_for(Option::is_none).await);
    }
}

fn renewal_deadline(lease: &Lease) -> Instant {
    lease.until() - lease.ttl() / MARGIN_DIVISOR
}

/// Renews a lease; returns once it has expired or is about to.
async fn renew_until_lost(lease: &mut Lease, deadline: &watch::Sender<Option<Instant>>) {
    loop {
        let (ttl, until, give_up_at) = (lease.ttl(), lease.until(), renewal_deadline(lease));
        sleep_until(until - ttl + ttl / RENEWAL_DIVISOR).await;
        let renewed = async {
            loop {
                match lease.keep_alive().await {
                    Ok(()) => return true,
                    Err(Error::NotFound) => return false,
                    Err(error) => {
                        tracing::debug!(lease = %lease.id(), %error, "cannot renew a lease; retrying")
                    }
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let is_kept = tokio::select! {
            is_kept = renewed => is_kept,
            () = sleep_until(give_up_at) => false,
        };
        // This also detects a pause of the process, which makes its timers late.
        if !is_kept || Instant::now() >= lease.until() {
            return;
        }
        deadline.send_replace(Some(renewal_deadline(lease)));
    }
}

fn is_lease_needed(tenure: &Arc<WorkerJobLease>, used: Instant, now: Instant) -> bool {
    !tenure.is_lost() && (Arc::strong_count(tenure) > 1 || used + LINGER > now)
}

/// The worker's leases by job, each with the time of its last use.
#[derive(Debug, Default)]
pub(crate) struct JobLeaseCache {
    jobs: Mutex<HashMap<String, (Arc<WorkerJobLease>, Instant)>>,
    /// Held during a grant, so that a job's tasks share one lease. By group, so that one without a quorum holds up no other.
    grants: Mutex<BTreeMap<GroupId, Arc<tokio::sync::Mutex<()>>>>,
}

impl JobLeaseCache {
    /// Periodically releases idle leases, even if no further task arrives.
    pub(crate) async fn release_idle(&self) -> Infallible {
        loop {
            sleep(LINGER).await;
            let now = Instant::now();
            self.jobs.lock().retain(|_, (tenure, used)| is_lease_needed(tenure, *used, now));
        }
    }

    /// The lease for a job's tasks. It is renewed at least while the returned handle exists, unless it is lost.
    pub(crate) async fn get_or_grant(
        &self,
        client: &Client,
        job: &str,
        near: &str,
    ) -> Result<Arc<WorkerJobLease>, Error> {
        let grants = self.grants.lock().entry(client.group_of(near)).or_default().clone();
        let get_or_grant = async {
            let _granting = grants.lock().await;
            if let Some(tenure) = self.get(job) {
                return Ok(tenure);
            }
            let tenure = Arc::new(WorkerJobLease::grant(client, near).await?);
            self.jobs.lock().insert(job.to_owned(), (tenure.clone(), Instant::now()));
            Ok(tenure)
        };
        // The attempt holds one of the worker's slots meanwhile.
        client.unless_group_is_down(near, get_or_grant).await?
    }

    fn get(&self, job: &str) -> Option<Arc<WorkerJobLease>> {
        let (mut jobs, now) = (self.jobs.lock(), Instant::now());
        jobs.retain(|_, (tenure, used)| is_lease_needed(tenure, *used, now));
        let (tenure, used) = jobs.get_mut(job)?;
        *used = now;
        Some(tenure.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A worker that wakes after its lease's deadline knows that it has lost its tasks, although no other task has run yet.
    #[tokio::test(start_paused = true)]
    async fn a_pause_past_the_deadline_loses_the_lease() {
        let (_renewals, deadline) = watch::channel(Some(Instant::now() + LEASE_TTL));
        let tenure = WorkerJobLease { lease_id: LeaseId(1), deadline, _end: oneshot::channel().0 };
        assert!(!tenure.is_lost());
        tokio::time::advance(LEASE_TTL).await;
        assert!(tenure.is_lost());
    }
}
