//! Limits the requests that one token has in flight at an HTTP listener.

use crate::host::Host;
use access::{Caller, StreamPermit, StreamQuota, StreamQuotaKey};
use proto::Error;
use std::sync::{Arc, OnceLock};

/// A token may have this many requests in flight per free connection, so at most seven eighths of the listener's
/// connections.
const REQUESTS_PER_FREE_CONNECTION: usize = 7;

/// A listener's requests in flight, by token. The first request initializes it: its host has the listener's settings.
#[derive(Default)]
pub(crate) struct RequestQuota(OnceLock<Arc<StreamQuota>>);

impl RequestQuota {
    /// Counts a request against its caller's token, so that the long polls of one token leave connections to others. Callers
    /// without a token are not counted.
    pub(crate) fn count_request(&self, host: &Host, caller: &Caller) -> Result<Option<StreamPermit>, Error> {
        let (Caller::Holder(_), Some(settings)) = (caller, host.listener_settings()) else { return Ok(None) };
        let quota = self.0.get_or_init(|| {
            let remedy = format!("raise services.{}.connections_max", host.name());
            StreamQuota::with_refusals(
                host.name(),
                settings.connections_max,
                REQUESTS_PER_FREE_CONNECTION,
                host.refusals(),
                &remedy,
            )
        });
        quota.acquire_stream(StreamQuotaKey::new(caller, None, false)).map(Some)
    }
}
