//! Keeps a run that has slept past the end of its restore from changing the controller's map.
//!
//! Each change expects an epoch that was read before the run last proved its ownership. The end of a restore removes a space, which
//! raises the epoch. A takeover alone does not, but the successor makes the same changes.

use super::checkpoint::{RestoreOwnershipClaim, superseded_error};
use crate::cluster::connector::{AdminCall, AdminOptions, AdminReply, Connector, Context};
use crate::error::Error;
use client::{Client, Code};
use futures_util::future::LocalBoxFuture;
use reqwest::Method;
use std::sync::Arc;
use std::time::Duration;

/// How often a change is tried while others, such as the balancer, change the map.
const ATTEMPTS_MAX: u32 = 100;

/// A run that owns the checkpoint, and so may write.
#[derive(Clone)]
pub(super) struct ActiveRestore {
    /// Its changes of the controller's map fail once another run has taken over.
    pub(super) fenced: Context,
    pub(super) client: Client,
    pub(super) run: RestoreOwnershipClaim,
}

/// A context whose changes fail once `run` has lost the restore.
pub(super) fn fence_admin_calls(context: &Context, run: &RestoreOwnershipClaim) -> Context {
    let connector = FencedConnector { inner: context.connector.clone(), run: run.clone() };
    Context { connector: Arc::new(connector), observer: context.observer.clone() }
}

struct FencedConnector {
    inner: Arc<dyn Connector>,
    run: RestoreOwnershipClaim,
}

impl FencedConnector {
    async fn send_change(&self, options: &AdminOptions, call: &AdminCall) -> Result<AdminReply, Error> {
        let mut epoch = self.inner.fetch_latest_epoch(options).await?;
        for _ in 0..ATTEMPTS_MAX {
            self.require_ownership().await?;
            let fenced = AdminOptions { expected_epoch: Some(epoch), ..options.clone() };
            let refusal = match self.inner.send(&fenced, call).await {
                Err(refusal @ (Error::Failed(_) | Error::Invalid(_))) => refusal,
                result => return result,
            };
            match self.inner.fetch_latest_epoch(options).await {
                Ok(latest) if latest != epoch => epoch = latest,
                _ => return Err(refusal),
            }
        }
        Err(Error::Failed("the cluster's map keeps changing: run the same command to resume".to_owned()))
    }

    /// It only reads, so that it also works in a cluster that refuses writes.
    async fn require_ownership(&self) -> Result<(), Error> {
        match self.run.still_owns_restore().await {
            Ok(true) => Ok(()),
            Ok(false) | Err(Error::Client(client::Error::Rejected { code: Code::UnknownSpace, .. })) => {
                Err(superseded_error())
            }
            Err(error) => Err(error),
        }
    }
}

impl Connector for FencedConnector {
    fn client_config(&self, timeout: Duration) -> Result<client::Config, Error> {
        self.inner.client_config(timeout)
    }

    fn connect(&self, timeout: Duration) -> LocalBoxFuture<'_, Result<Client, Error>> {
        self.inner.connect(timeout)
    }

    fn ready_node_first<'a>(
        &self,
        http: &'a reqwest::Client,
        nodes: Vec<String>,
        timeout: Duration,
    ) -> LocalBoxFuture<'a, Vec<String>> {
        self.inner.ready_node_first(http, nodes, timeout)
    }

    fn send<'a>(
        &'a self,
        options: &'a AdminOptions,
        call: &'a AdminCall,
    ) -> LocalBoxFuture<'a, Result<AdminReply, Error>> {
        if call.method == Method::GET {
            return self.inner.send(options, call);
        }
        Box::pin(self.send_change(options, call))
    }

    fn fetch_latest_epoch<'a>(&'a self, options: &'a AdminOptions) -> LocalBoxFuture<'a, Result<u64, Error>> {
        self.inner.fetch_latest_epoch(options)
    }
}
