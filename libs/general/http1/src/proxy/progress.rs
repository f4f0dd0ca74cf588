//! The timeout of an exchange. It measures inactivity, so a slow upload that makes progress never times out.

use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// The party that an exchange waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AwaitedProxySide {
    Client,
    Upstream,
}

/// When the request last made progress, and which peer it waits for. The upload writes it and the download reads it.
#[derive(Debug, Default)]
pub struct LastUploadActivity(Mutex<Option<(Instant, AwaitedProxySide)>>);

impl LastUploadActivity {
    /// Records that the request has made progress and now waits for `party`.
    pub(super) fn record_progress(&self, party: AwaitedProxySide) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), party));
    }

    /// Waits for `limit` from `since` or from now, extended while the request makes progress. Returns the peer that stalled.
    pub(super) async fn wait_for_stall(
        &self,
        since: Option<Instant>,
        limit: Duration,
        mut timer: Pin<&mut Sleep>,
    ) -> AwaitedProxySide {
        let mut since = since.unwrap_or_else(Instant::now);
        loop {
            timer.as_mut().reset(since + limit);
            timer.as_mut().await;
            let last = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
            match last {
                Some((moved, _)) if moved > since => since = moved,
                _ => return last.map_or(AwaitedProxySide::Upstream, |(_, party)| party),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use tokio::time::sleep;

    const LIMIT: Duration = Duration::from_secs(10);

    /// An upload that makes progress may take many times the limit; the timeout then names the peer that stalled.
    #[tokio::test(start_paused = true)]
    async fn only_silence_times_out() {
        for party in [AwaitedProxySide::Client, AwaitedProxySide::Upstream] {
            let (progress, started, timer) =
                (LastUploadActivity::default(), Instant::now(), pin!(sleep(LIMIT)));
            let upload = async {
                for _ in 0..20 {
                    sleep(LIMIT / 2).await;
                    progress.record_progress(party);
                }
            };
            let ((), late) = tokio::join!(upload, progress.wait_for_stall(None, LIMIT, timer));
            assert_eq!((late, started.elapsed()), (party, 11 * LIMIT));
        }
    }
}
