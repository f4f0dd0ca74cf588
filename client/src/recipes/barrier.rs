//! Nobody goes on before all have come.

use super::held::{AcquireRequest, acquire};
use super::wakeups::until_some;
use super::{TTL_DEFAULT, fresh, whoami};
use crate::{Client, Error, Expect, Range};

/// A barrier for so many processes. It opens once: the next one has another name.
#[derive(Clone, Debug)]
pub struct Barrier {
    client: Client,
    prefix: String,
    count: usize,
}

impl Barrier {
    /// The barrier of that name, at which so many are waited for.
    pub fn new(client: &Client, name: &str, count: usize) -> Self {
        Self { client: fresh(client), prefix: format!("barriers/{{{name}}}/"), count }
    }

    /// Waits until so many wait, this one included. One that is gone without a word counts until its lease has ended.
    ///
    /// # Errors
    /// Where the cluster cannot be asked for as long as a call may take.
    pub async fn wait(&self) -> Result<(), Error> {
        let waiting = format!("{}waiting/", self.prefix);
        // One place, whichever lease it is held by: nobody counts twice.
        let own = format!("{waiting}{:016x}", rand::random::<u64>());
        loop {
            let mut place = acquire(&self.client, &waiting, TTL_DEFAULT, |lease| {
                let aim = AcquireRequest::free(own.clone());
                Box::pin(aim.take(self.client.clone(), whoami(), lease))
            })
            .await?;
            let open = until_some(&self.client, &self.prefix, TTL_DEFAULT, || Box::pin(self.look(&waiting)));
            tokio::select! {
                open = open => return open,
                // This one was cut off for so long that it does not count any more.
                () = place.lost() => {}
            }
        }
    }

    /// Opens it if all have come; whether it is open.
    async fn look(&self, waiting: &str) -> Result<Option<()>, Error> {
        let open = format!("{}open", self.prefix);
        if self.client.get(&open).await?.is_some() {
            return Ok(Some(()));
        }
        if self.client.scan(Range::prefix(waiting)).collect(self.count).await?.len() < self.count {
            return Ok(None);
        }
        match self.client.put_if(open, "", Expect::Absent).await {
            Ok(_) | Err(Error::VersionMismatch { .. }) => Ok(Some(())),
            Err(error) => Err(error),
        }
    }
}
