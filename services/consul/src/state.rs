//! State shared by all request handlers: the registry, its local cache, the keys and the blocking queries.

use crate::answer::{Indexed, Refusal};
use crate::asked::{Asked, count_after, index_of};
use crate::place::Place;
use crate::retry_queues::RetryQueues;
use crate::waiters::Waiters;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use client::{Client, Error};
use serde_json::Value;
use service_host::Host;
use service_registry::{Catalogue, MirrorCursor, Program, Registry, SPACE, Snapshot};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// See the module. Clones are cheap and share their state.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) host: Host,
    pub(crate) registry: Registry,
    /// This node's cache of the registry.
    pub(crate) catalogue: Arc<Catalogue>,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) retries: Arc<RetryQueues>,
}

/// How long a lookup waits for the catalogue to show a new registration before it lists the whole registry.
const CATALOGUE_WAIT_MAX: Duration = Duration::from_millis(200);

/// Which instances a query covers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Of<'a> {
    All,
    Service(&'a str),
}

impl FromRequestParts<Self> for State {
    type Rejection = Infallible;

    async fn from_request_parts(_: &mut Parts, state: &Self) -> Result<Self, Infallible> {
        Ok(state.clone())
    }
}

impl State {
    pub(crate) fn new(host: &Host) -> Self {
        let registry = Registry::new(host.client().space(SPACE));
        Self {
            host: host.clone(),
            registry,
            catalogue: Arc::default(),
            waiters: Arc::default(),
            retries: Arc::default(),
        }
    }

    /// Keeps the catalogue up to date; returns only on error.
    pub(crate) async fn follow(&self) -> Error {
        self.catalogue.follow(&self.host.client().space(SPACE)).await
    }

    /// Consul's own keys, with sessions and locks: all in one shard.
    pub(crate) fn keys(&self) -> Client {
        self.host.space()
    }

    /// Reads the registry from the cluster.
    pub(crate) async fn known(&self, of: Of<'_>) -> Result<Snapshot, Error> {
        match of {
            Of::All => self.registry.snapshot().await,
            Of::Service(service) => self.registry.service_snapshot(service).await,
        }
    }

    /// Polls the catalogue with `find`, waiting briefly for a result.
    pub(crate) async fn await_cached<T>(&self, find: impl Fn(&Catalogue) -> Option<T>) -> Option<T> {
        let (mut changes, deadline) = (self.catalogue.changes(), Instant::now() + CATALOGUE_WAIT_MAX);
        loop {
            if let Some(found) = find(&self.catalogue) {
                return Some(found);
            }
            timeout_at(deadline, changes.changed()).await.ok()?.ok()?;
        }
    }

    /// The `places` in the part of the catalogue that `select` returns or, if it has none, in a listing of the registry.
    pub(crate) async fn locate(
        &self,
        select: impl Fn(&Catalogue) -> Snapshot,
        places: impl Fn(&Snapshot) -> Vec<Place>,
    ) -> Result<Vec<Place>, Error> {
        let cached =
            |catalogue: &Catalogue| Some(places(&select(catalogue))).filter(|found| !found.is_empty());
        match self.await_cached(cached).await {
            Some(found) => Ok(found),
            None => Ok(places(&self.known(Of::All).await?)),
        }
    }

    /// Reads the registry from this node's cache.
    fn heard(&self, of: Of<'_>) -> Result<Snapshot, Error> {
        match of {
            Of::All => Ok(self.catalogue.snapshot()),
            Of::Service(service) => Ok(self.beside_machines(self.catalogue.programs(service)?)),
        }
    }

    /// Combines instances with the cached machines, which rarely change.
    fn beside_machines(&self, programs: Vec<Program>) -> Snapshot {
        Snapshot { programs, machines: self.catalogue.machines(), ..Snapshot::default() }
    }

    /// Runs a possibly blocking query: responds with `tell`'s rendering of the registry once it differs from the caller's
    /// last response.
    pub(crate) async fn answer(
        &self,
        asked: &Asked,
        of: Of<'_>,
        tell: impl Fn(&Snapshot) -> Result<Value, Refusal>,
    ) -> Result<Indexed, Refusal> {
        let waits = asked.waits()?;
        // The catalogue does not know its lag, so a bound on it needs the cluster.
        let is_stale = asked.says("stale") && asked.max_stale()?.is_none() && self.catalogue.is_known();
        let (mut changes, mut cursor) = (self.catalogue.changes(), MirrorCursor::default());
        loop {
            let count = *changes.borrow_and_update();
            let known = if is_stale { self.heard(of)? } else { self.known(of).await? };
            let value = tell(&known)?;
            let Some(waiting) = waits.filter(|waiting| waiting.knows(&value)) else {
                return Ok(Indexed { index: index_of(&value, count_after(waits, count)), value });
            };
            loop {
                match timeout_at(waiting.until, changes.changed()).await {
                    Ok(changed) => changed.map_err(|_| Refusal::failed("this node is about to stop"))?,
                    Err(_) => return Ok(Indexed { index: waiting.index, value }),
                }
                if matches!(of, Of::Service(service) if !self.catalogue.has_changed(service, &mut cursor)) {
                    continue;
                }
                // Read from the cluster only if the cache suggests a different response.
                if tell(&self.heard(of)?)? != value {
                    break;
                }
            }
        }
    }
}
