//! A lease and the background task that renews it.

use crate::{Client, Error, Lease, LeaseId, Revision};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

/// Fractions of the TTL: when to renew, and how much remains when the holder is warned of expiry.
const RENEWAL: u32 = 3;
const WARNING: u32 = 4;

/// The delay after an unanswered request.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The lease's state, as published by the renewal task.
#[derive(Clone, Copy, Debug)]
struct LeaseValidity {
    lost: bool,
    /// No other process can hold the claim before this instant.
    until: Instant,
    /// The lease counts as lost from then on, unless the task has renewed it.
    warn_at: Instant,
}

impl LeaseValidity {
    fn from_lease(lease: &Lease) -> Self {
        Self { lost: false, until: lease.until(), warn_at: lease.until() - lease.ttl() / WARNING }
    }

    /// Reads the clock: after a pause of the process, the holder may run before the task that keeps the lease.
    fn is_lost(&self) -> bool {
        self.lost || Instant::now() >= self.warn_at
    }
}

/// The key that depends on the lease, and its revision.
type GuardedKey = Arc<OnceLock<(String, Revision)>>;

/// Receives the result of revoking the lease.
type RevokeReplySender = oneshot::Sender<Result<(), Error>>;

/// Renews a lease. Dropping it revokes the lease in the background.
#[derive(Debug)]
pub(super) struct AutoRenewedLeaseGuard {
    lease: LeaseId,
    outlook: watch::Receiver<LeaseValidity>,
    rests: GuardedKey,
    revoke: oneshot::Sender<RevokeReplySender>,
}

impl AutoRenewedLeaseGuard {
    /// Grants a lease in the shard of a key, and starts renewing it.
    pub(super) async fn grant_and_keep_renewing(
        client: &Client,
        key: &str,
        ttl: Duration,
    ) -> Result<Self, Error> {
        let lease = client.lease_near(key, ttl).await?;
        let (validity_tx, outlook) = watch::channel(LeaseValidity::from_lease(&lease));
        let (end, ended) = oneshot::channel();
        let (id, rests) = (lease.id(), GuardedKey::default());
        common::task::spawn(run_renewal_loop(client.clone(), lease, rests.clone(), validity_tx, ended));
        Ok(Self { lease: id, outlook, rests, revoke: end })
    }

    pub(super) fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Also treats the lease as lost once `key` changes after that revision.
    pub(super) fn lose_on_key_change(&self, key: String, revision: Revision) {
        self.rests.get_or_init(|| (key, revision));
    }

    /// Resolves when the lease has ended, or will in a moment.
    pub(super) async fn wait_until_lost(&mut self) {
        let mut outlook = self.outlook.clone();
        let mut announced = pin!(outlook.wait_for(|outlook| outlook.lost));
        // An error means that the renewal task has exited, so nothing renews the lease.
        poll_fn(
            |context| {
                if self.is_lost() { Poll::Ready(()) } else { announced.as_mut().poll(context).map(drop) }
            },
        )
        .await;
    }

    pub(super) fn is_lost(&self) -> bool {
        self.outlook.borrow().is_lost()
    }

    pub(super) fn valid_until(&self) -> Instant {
        self.outlook.borrow().until
    }

    /// Ends the lease.
    pub(super) async fn revoke_lease(self) -> Result<(), Error> {
        let (reply_tx, ended) = oneshot::channel();
        // If the renewal task has exited, the lease was lost and expires by itself.
        match self.revoke.send(reply_tx) {
            Ok(()) => ended.await.unwrap_or(Ok(())),
            Err(_) => Ok(()),
        }
    }
}

/// Renews a lease until it is lost or released, then revokes it.
async fn run_renewal_loop(
    client: Client,
    mut lease: Lease,
    rests: GuardedKey,
    sender: watch::Sender<LeaseValidity>,
    mut end: oneshot::Receiver<RevokeReplySender>,
) {
    let wanted = loop {
        let (ttl, outlook) = (lease.ttl(), LeaseValidity::from_lease(&lease));
        let renewal = async {
            sleep_until(outlook.until - ttl + ttl / RENEWAL).await;
            renew_and_check_key(&client, &mut lease, &rests).await
        };
        tokio::select! {
            ended = &mut end => break ended,
            renewed = renewal => {
                if !renewed {
                    // The lease has expired or its guarded key is gone.
                    sender.send_replace(LeaseValidity { lost: true, until: Instant::now(), ..outlook });
                    end.close();
                    break end.await;
                }
            }
            () = sleep_until(outlook.warn_at) => {}
        }
        // A renewal that ends this late does not count: the holder may have stopped already.
        if outlook.is_lost() {
            sender.send_replace(LeaseValidity { lost: true, ..outlook });
            break end.await;
        }
        sender.send_replace(LeaseValidity::from_lease(&lease));
    };
    let id = lease.id();
    match (wanted, lease.revoke().await) {
        // The caller may have gone away.
        (Ok(sender), ended) => drop(sender.send(ended)),
        (Err(_), Err(error)) => {
            tracing::debug!(lease = %id, %error, "cannot revoke the lease; it will expire");
        }
        (Err(_), Ok(())) => {}
    }
}

/// Renews the lease; false if it has expired or its guarded key is gone.
async fn renew_and_check_key(client: &Client, lease: &mut Lease, rests: &GuardedKey) -> bool {
    loop {
        let renewed = match lease.keep_alive().await {
            Ok(()) => is_guarded_key_unchanged(client, rests).await,
            Err(error) => Err(error),
        };
        match renewed {
            Ok(is_there) => return is_there,
            Err(Error::NotFound) => return false,
            Err(error) => tracing::debug!(lease = %lease.id(), %error, "lease renewal failed; retrying"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Whether the guarded key is unchanged; an operator may delete a holder's key.
async fn is_guarded_key_unchanged(client: &Client, rests: &GuardedKey) -> Result<bool, Error> {
    let Some((key, revision)) = rests.get() else { return Ok(true) };
    Ok(client.get(key).await?.is_some_and(|found| found.revision == *revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// A holder that wakes from a pause finds its lease lost, although the task that keeps the lease has not run yet.
    #[tokio::test(start_paused = true)]
    async fn a_paused_holder_sees_the_loss_at_once() {
        let after = |seconds| Instant::now() + Duration::from_secs(seconds);
        let (_task, outlook) =
            watch::channel(LeaseValidity { lost: false, until: after(8), warn_at: after(6) });
        let mut keeper = AutoRenewedLeaseGuard {
            lease: LeaseId(1),
            outlook,
            rests: GuardedKey::default(),
            revoke: oneshot::channel().0,
        };
        let mut lost = pin!(keeper.wait_until_lost());
        assert_eq!((&mut lost).now_or_never(), None);
        tokio::time::advance(Duration::from_secs(6)).await;
        assert_eq!(lost.now_or_never(), Some(()));
    }
}
