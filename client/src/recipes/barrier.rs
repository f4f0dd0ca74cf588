//! A distributed barrier: no process continues until all have arrived.

use super::held::{KeyClaimRequest, acquire_claim};
use super::wakeups::retry_on_change;
use super::{TTL_DEFAULT, default_holder_name, linearizable_client};
use crate::{Client, Error, Range, WritePrecondition};

/// A single-use barrier for a fixed number of processes. Use a new name for each round.
#[derive(Clone, Debug)]
pub struct Barrier {
    client: Client,
    prefix: String,
    count: usize,
}

impl Barrier {
    /// The barrier `name`, which waits for `count` processes.
    pub fn new(client: &Client, name: &str, count: usize) -> Self {
        Self { client: linearizable_client(client), prefix: format!("barriers/{{{name}}}/"), count }
    }

    /// Waits until `count` processes, including this one, are waiting. A crashed process counts until its lease expires.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn wait(&self) -> Result<(), Error> {
        let waiting = format!("{}waiting/", self.prefix);
        // The same key under every lease, so that no process counts twice.
        let own = format!("{waiting}{:016x}", rand::random::<u64>());
        loop {
            let mut place = acquire_claim(&self.client, &waiting, TTL_DEFAULT, |lease| {
                let aim = KeyClaimRequest::for_key(own.clone());
                Box::pin(aim.try_claim(self.client.clone(), default_holder_name(), lease))
            })
            .await?;
            let open = retry_on_change(&self.client, &self.prefix, TTL_DEFAULT, || {
                Box::pin(self.open_if_complete(&waiting))
            });
            tokio::select! {
                open = open => return open,
                // This process lost its lease and no longer counts.
                () = place.lost() => {}
            }
        }
    }

    /// Opens the barrier if all have arrived; `Some` if it is open.
    async fn open_if_complete(&self, waiting: &str) -> Result<Option<()>, Error> {
        let open = format!("{}open", self.prefix);
        if self.client.get(&open).await?.is_some() {
            return Ok(Some(()));
        }
        if self.client.scan(Range::prefix(waiting)).collect(self.count).await?.len() < self.count {
            return Ok(None);
        }
        match self.client.put_if(open, "", WritePrecondition::Absent).await {
            Ok(_) | Err(Error::VersionMismatch { .. }) => Ok(Some(())),
            Err(error) => Err(error),
        }
    }
}
