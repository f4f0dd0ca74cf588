//! Leader election: one leader at a time, visible to all clients.

use super::{Held, HolderInfo, Lock};
use crate::{Client, Error, Fence};
use std::time::Duration;

/// A leader election: a lock whose holder publishes its name.
#[derive(Clone, Debug)]
pub struct Election(Lock);

impl Client {
    /// The election of that name, in which this process stands as `candidate`. Its keys start with `elections/{name}/` in this
    /// client's space.
    pub fn election(&self, name: impl AsRef<str>, candidate: impl AsRef<str>) -> Election {
        Election::new(self, name.as_ref(), candidate.as_ref())
    }
}

impl Election {
    /// The election of that name, in which this process stands as `candidate`.
    pub fn new(client: &Client, name: &str, candidate: &str) -> Self {
        Self(Lock::from_prefix_and_name(client, format!("elections/{{{name}}}/"), candidate.to_owned()))
    }

    /// Sets how long a leader stays in office without renewing its lease.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// The current leader, named by its candidate name.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn leader(&self) -> Result<Option<HolderInfo>, Error> {
        self.0.holder().await
    }

    /// The fence of the leader with this [token](Held::token), for a process that got the number from the leader.
    pub fn fence_for_token(&self, token: u64) -> Fence {
        self.0.fence_for_token(token)
    }

    /// Waits until this process is elected.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn campaign(&self) -> Result<Held, Error> {
        self.0.acquire().await
    }
}
