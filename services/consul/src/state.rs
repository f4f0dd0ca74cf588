//! State shared by all request handlers: the registry, its local cache, the keys and the blocking queries.

use crate::check_owner::CheckOwner;
use crate::query::{ConsulQueryParams, compute_index, next_change_count};
use crate::response::{BlockingQueryResponse, ConsulApiError};
use crate::retry_queues::ConflictRetryLocks;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use client::{Client, Error, WatchTarget};
use serde_json::Value;
use service_host::{BudgetHolder, Host, MemoryAccount, MemoryClass, count_scans};
use service_registry_engine::{
    InstanceWithHealth, MirrorCursor, Registry, RegistryCache, RegistrySnapshot, SPACE,
};
use service_wakeups::{ChangeFeed, Waiters};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// All keys of this service start with this.
const ROOT: &str = "{consul}/";

/// See the module. Clones are cheap and share their state.
#[derive(Clone, Debug)]
pub(crate) struct ConsulApiState {
    pub(crate) host: Host,
    pub(crate) registry: Registry,
    /// This node's cache of the registry.
    pub(crate) catalogue: Arc<RegistryCache>,
    /// The blocking queries on keys and sessions. The endpoint's `connections_max` bounds their number.
    pub(crate) waiters: Waiters,
    pub(crate) retries: Arc<ConflictRetryLocks>,
    /// The memory of listings; a request's state ties it to the request's connection.
    pub(crate) reads: MemoryAccount,
}

/// How long a lookup waits for the catalogue to show a new registration before it lists the whole registry.
const CATALOGUE_WAIT_MAX: Duration = Duration::from_millis(200);

/// Which instances a query covers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RegistryQueryScope<'a> {
    All,
    Service(&'a str),
}

impl FromRequestParts<Self> for ConsulApiState {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Parts, state: &Self) -> Result<Self, Infallible> {
        let reads = state.reads.with_holder(head.extensions.get_or_insert_default::<BudgetHolder>());
        Ok(Self { reads, ..state.clone() })
    }
}

impl ConsulApiState {
    pub(crate) fn new(host: &Host) -> Self {
        let registry = Registry::new(host.client().space(SPACE));
        Self {
            host: host.clone(),
            registry,
            catalogue: Arc::default(),
            waiters: Waiters::default(),
            retries: Arc::default(),
            reads: host.memory().account("consul reads", MemoryClass::Read),
        }
    }

    /// Keeps the catalogue up to date; returns only on error.
    pub(crate) async fn follow_registry(&self) -> Error {
        self.catalogue.follow(&self.host.client().space(SPACE)).await
    }

    /// Consul's own keys, with sessions and locks: all in one shard.
    pub(crate) fn kv_client(&self) -> Client {
        self.host.space()
    }

    /// Runs the watch that the blocking queries share, until it fails.
    pub(crate) async fn wake_blocking_queries(&self) -> Error {
        ChangeFeed::new(self.kv_client(), WatchTarget::prefix(ROOT), &self.waiters).run_until_error().await
    }

    /// Reads the registry from the cluster.
    pub(crate) async fn read_registry(&self, of: RegistryQueryScope<'_>) -> Result<RegistrySnapshot, Error> {
        match of {
            RegistryQueryScope::All => self.registry.snapshot().await,
            RegistryQueryScope::Service(service) => self.registry.service_snapshot(service).await,
        }
    }

    /// Polls the catalogue with `find`, waiting briefly for a result.
    pub(crate) async fn await_cached<T>(&self, find: impl Fn(&RegistryCache) -> Option<T>) -> Option<T> {
        let (mut changes, deadline) = (self.catalogue.changes(), Instant::now() + CATALOGUE_WAIT_MAX);
        loop {
            if let Some(found) = find(&self.catalogue) {
                return Some(found);
            }
            timeout_at(deadline, changes.changed()).await.ok()?.ok()?;
        }
    }

    /// Applies `places` to the part of the catalogue that `select` returns or, if that finds none, to a full registry listing.
    pub(crate) async fn find_check_owners(
        &self,
        select: impl Fn(&RegistryCache) -> RegistrySnapshot,
        places: impl Fn(&RegistrySnapshot) -> Vec<CheckOwner>,
    ) -> Result<Vec<CheckOwner>, Error> {
        let cached =
            |catalogue: &RegistryCache| Some(places(&select(catalogue))).filter(|found| !found.is_empty());
        match self.await_cached(cached).await {
            Some(found) => Ok(found),
            None => Ok(places(&self.read_registry(RegistryQueryScope::All).await?)),
        }
    }

    /// Reads the registry from this node's cache.
    fn cached_registry(&self, of: RegistryQueryScope<'_>) -> Result<RegistrySnapshot, Error> {
        match of {
            RegistryQueryScope::All => Ok(self.catalogue.snapshot()),
            RegistryQueryScope::Service(service) => {
                Ok(self.with_cached_machines(self.catalogue.programs(service)?))
            }
        }
    }

    /// Combines instances with the cached machines, which rarely change.
    fn with_cached_machines(&self, programs: Vec<InstanceWithHealth>) -> RegistrySnapshot {
        RegistrySnapshot { programs, machines: self.catalogue.machines(), ..RegistrySnapshot::default() }
    }

    /// Runs a possibly blocking query: responds with `tell`'s rendering of the registry once it differs from the caller's
    /// last response. It holds no response while it waits.
    pub(crate) async fn query_registry(
        &self,
        params: &ConsulQueryParams,
        of: RegistryQueryScope<'_>,
        build_response: impl Fn(&RegistrySnapshot) -> Result<Value, ConsulApiError>,
    ) -> Result<BlockingQueryResponse, ConsulApiError> {
        let waits = params.blocking_query()?;
        // The catalogue does not know its lag, so a query that bounds the lag must read from the cluster.
        let is_stale =
            params.is_flag_set("stale") && params.max_stale()?.is_none() && self.catalogue.is_known();
        let (mut changes, mut cursor) = (self.catalogue.changes(), MirrorCursor::default());
        loop {
            let count = *changes.borrow_and_update();
            let known = if is_stale {
                self.cached_registry(of)?
            } else {
                count_scans(&self.reads, self.read_registry(of)).await.0?
            };
            let value = build_response(&known)?;
            let Some(waiting) = waits.filter(|waiting| waiting.has_seen(&value)) else {
                return Ok(BlockingQueryResponse {
                    index: compute_index(&value, next_change_count(waits, count)),
                    value,
                });
            };
            if Instant::now() >= waiting.deadline {
                return Ok(BlockingQueryResponse { index: waiting.index, value });
            }
            drop((known, value));
            loop {
                let Ok(changed) = timeout_at(waiting.deadline, changes.changed()).await else {
                    let value = build_response(&self.cached_registry(of)?)?;
                    if waiting.has_seen(&value) {
                        return Ok(BlockingQueryResponse { index: waiting.index, value });
                    }
                    break;
                };
                changed.map_err(|_| ConsulApiError::internal("this node is about to stop"))?;
                if matches!(of, RegistryQueryScope::Service(service) if !self.catalogue.has_changed(service, &mut cursor))
                {
                    continue;
                }
                // Read from the cluster only if the cache suggests a different response.
                if !waiting.has_seen(&build_response(&self.cached_registry(of)?)?) {
                    break;
                }
            }
        }
    }
}
