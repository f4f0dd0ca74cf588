//! One leader at a time, whom all can see.

use super::{Held, Holder, Lock};
use crate::{Client, Error, Fence};
use std::time::Duration;

/// An election: a lock whose holder says who it is.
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
        Self(Lock::under(client, format!("elections/{{{name}}}/"), candidate.to_owned()))
    }

    /// For how long a leader that is not heard from stays one.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Who leads: its name is that of the candidate.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn leader(&self) -> Result<Option<Holder>, Error> {
        self.0.holder().await
    }

    /// The fence of the leader with this [token](Held::token), for a process that got the number from the leader.
    pub fn fence(&self, token: u64) -> Fence {
        self.0.fence(token)
    }

    /// Waits until this process leads.
    ///
    /// # Errors
    /// Where the cluster cannot be asked for as long as a call may take.
    pub async fn campaign(&self) -> Result<Held, Error> {
        self.0.acquire().await
    }
}
