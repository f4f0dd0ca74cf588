//! A run that may write. One that has slept past the end of its restore changes neither keys nor the controller's map.
//!
//! Each change of the map expects an epoch that was read before the run last proved its ownership. The end of a restore removes a
//! space, which raises the epoch. A takeover alone does not, but the successor makes the same changes.

use super::checkpoint::RestoreOwnershipClaim;
use crate::cluster::connector::Context;
use client::Client;
use std::sync::Arc;

/// A run that owns the checkpoint.
#[derive(Clone)]
pub(super) struct ActiveRestore {
    /// Its changes of the controller's map fail once another run has taken over.
    pub(super) fenced: Context,
    pub(super) client: Client,
    pub(super) run: RestoreOwnershipClaim,
}

impl ActiveRestore {
    pub(super) fn new(context: &Context, client: &Client, run: &RestoreOwnershipClaim) -> Self {
        let mut fenced = context.clone();
        fenced.fence = Some(Arc::new(run.clone()));
        Self { fenced, client: client.clone(), run: run.clone() }
    }
}
