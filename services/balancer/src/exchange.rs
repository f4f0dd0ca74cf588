//! The state of one request across its attempts, as the code for either backend protocol sees it.

use crate::backend::Backend;
use crate::body::{Responder, Source};
use crate::caller::Caller;
use crate::download::Download;
use crate::moving::Moving;
use crate::plan::{Plan, RequestDelivery, Trouble};
use crate::upload::Upload;
use tokio::net::TcpStream;

/// See the module.
pub(crate) struct Exchange<'a, S, R> {
    pub(crate) plan: &'a Plan,
    pub(crate) caller: &'a Caller,
    pub(crate) moving: &'a Moving,
    pub(crate) upload: Upload<S>,
    pub(crate) download: Download<'a, R>,
}

impl<S: Source, R: Responder> Exchange<'_, S, R> {
    /// Opens a new connection to `backend`.
    pub(crate) async fn connect(&mut self, backend: &Backend) -> Result<TcpStream, Trouble> {
        let connecting = backend.connect(&self.plan.route.pool.config, (self.caller.peer, self.caller.local));
        self.download.unless_cancelled(connecting).await?.map_err(Trouble::not_started)
    }

    /// Whether the request may be sent again after a failure with this `delivery`.
    pub(crate) fn may_resend(&self, delivery: RequestDelivery) -> bool {
        delivery != RequestDelivery::MayHaveStarted
            && self.upload.is_replayable()
            && self.download.interim_responses == 0
            && !self.download.has_started
    }
}
