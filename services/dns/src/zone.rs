//! The registry that DNS answers come from: this node's catalogue, which it lists again after a pause.

use service_host::{Failure, Host};
use service_registry::{Catalogue, SPACE};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long answers wait for the listing after a pause. Without a reachable cluster they then use the old one.
const LISTING_WAIT_MAX: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Zone {
    catalogue: Catalogue,
    /// The host's pause count when the last listing began, once that has ended or timed out.
    listed_after_pauses: watch::Sender<u64>,
}

impl Zone {
    /// Keeps the catalogue up to date. The host starts this again after each pause.
    pub(crate) async fn follow(&self, host: &Host) -> Result<(), Failure> {
        let (client, pauses) = (host.client().space(SPACE), host.pause_count());
        let mut changes = self.catalogue.changes();
        let publish = async {
            // The first change that `follow` makes is its listing.
            if timeout(LISTING_WAIT_MAX, changes.changed()).await.is_err() {
                tracing::debug!("the registry is not listed yet; DNS answers may be old");
            }
            self.listed_after_pauses.send_replace(pauses);
            std::future::pending().await
        };
        tokio::select! {
            error = self.catalogue.follow(&client) => Err(error.into()),
            never = publish => never,
        }
    }

    /// The catalogue, once it is newer than the pause of that number.
    pub(crate) async fn catalogue_after(&self, pauses: u64) -> &Catalogue {
        let mut listed = self.listed_after_pauses.subscribe();
        if timeout(LISTING_WAIT_MAX, listed.wait_for(|listed| *listed >= pauses)).await.is_err() {
            tracing::debug!("a DNS answer uses the registry from before a pause");
        }
        &self.catalogue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    /// After a pause an answer waits for the new listing, and not for ever.
    #[tokio::test(start_paused = true)]
    async fn answers_wait_for_the_listing_after_a_pause() {
        let (zone, listing_time) = (Zone::default(), Duration::from_millis(100));
        let wait_after = async |pauses| {
            let started = Instant::now();
            zone.catalogue_after(pauses).await;
            started.elapsed()
        };
        assert_eq!(wait_after(0).await, Duration::ZERO);
        let list = async {
            sleep(listing_time).await;
            zone.listed_after_pauses.send_replace(1);
        };
        assert_eq!(tokio::join!(wait_after(1), list).0, listing_time);
        assert_eq!(wait_after(2).await, LISTING_WAIT_MAX);
    }
}
