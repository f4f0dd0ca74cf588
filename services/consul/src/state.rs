//! State shared by all request handlers: the registry, its local cache, the keys and the blocking queries.

use crate::check_owner::CheckOwner;
use crate::kv_read::KvReadSummary;
use crate::query::{BlockingQuery, ConsulQueryParams, compute_index, hash_json, next_change_count};
use crate::response::{BlockingQueryResponse, ConsulApiError};
use crate::retry_queues::ConflictRetryLocks;
use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::Uri;
use axum::http::request::Parts;
use client::{Client, Error, WatchTarget};
use serde_json::Value;
use service_host::{BudgetHolder, Host, HttpPeer, MemoryAccount, MemoryClass};
use service_registry_engine::{
    InstanceEncoder, InstanceGrouping, InstanceWithHealth, Listing, ListingRead, MirrorCursor, Registry,
    RegistryCache, RegistrySnapshot, SPACE, SharedListings, read_representatives, stream_instances,
};
use service_wakeups::{ChangeFeed, Waiters};
use std::convert::Infallible;
use std::net::IpAddr;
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
    /// The reads of the registry and of sessions that are in progress, each with its hash.
    pub(crate) listings: Arc<SharedListings<u64, ConsulApiError>>,
    pub(crate) kv_listings: Arc<SharedListings<KvReadSummary, ConsulApiError>>,
    /// Tells the catalogue's count of changes from those of other nodes and earlier runs.
    catalogue_id: u64,
    /// In a request's state: its target, and the address at which it arrived.
    uri: Uri,
    local_ip: Option<IpAddr>,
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
        let local_ip = head.extensions.get::<HttpPeer>().map(|peer| peer.local.ip());
        Ok(Self { reads, uri: head.uri.clone(), local_ip, ..state.clone() })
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
            listings: Arc::default(),
            kv_listings: Arc::default(),
            catalogue_id: rand::random(),
            uri: Uri::default(),
            local_ip: None,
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

    /// Requests with the same key may share a response.
    pub(crate) fn listing_key(&self, params: &ConsulQueryParams) -> String {
        format!("{:?}", (self.uri.path(), self.local_ip, params.selectors()))
    }

    pub(crate) async fn respond_with(&self, index: u64, listing: Listing<u64>) -> BlockingQueryResponse {
        BlockingQueryResponse { index, json: listing.into_body(&self.reads).await.into() }
    }

    /// Runs a possibly blocking query: responds with a rendering of the registry once that differs from the caller's last
    /// response. It holds no response while it waits. Equal requests share their responses, so `viewpoint` must name the
    /// caller's node if `build_response` depends on it. Of a registry that does not fit into memory, `build_response` gets only the
    /// first instance of each group.
    pub(crate) async fn query_registry(
        &self,
        params: &ConsulQueryParams,
        of: RegistryQueryScope<'_>,
        viewpoint: Option<&str>,
        groups_of: InstanceGrouping<'_>,
        build_response: &(dyn Fn(&RegistrySnapshot) -> Result<Value, ConsulApiError> + Sync),
    ) -> Result<BlockingQueryResponse, ConsulApiError> {
        let encode = |known: &RegistrySnapshot| build_response(known).map(|json| json.to_string());
        match self.query_encoded(params, of, viewpoint, None, &encode).await {
            Err(error) if error.is_too_large() => {}
            whole => return whole,
        }
        self.query_encoded(params, of, viewpoint, Some(groups_of), &encode).await
    }

    /// Reads all machines, and the first instance of each group.
    pub(crate) async fn read_representatives(
        &self,
        groups_of: InstanceGrouping<'_>,
    ) -> Result<RegistrySnapshot, Error> {
        read_representatives(&self.host.client().space(SPACE), &self.reads, groups_of).await
    }

    /// Blocks a query whose rows will be streamed, and returns its index. That precedes the rows, so it stands for this node's
    /// count of changes instead of their hash, and any change of the registry ends a blocking query.
    pub(crate) async fn wait_for_stream_index(&self, waits: Option<BlockingQuery>) -> u64 {
        let mut changes = self.catalogue.changes();
        loop {
            let count = *changes.borrow_and_update();
            let (hash, _) = hash_json(format!("[{},{count}]", self.catalogue_id));
            let Some(waiting) = waits.filter(|waiting| waiting.has_seen(hash)) else {
                break compute_index(hash, next_change_count(waits, count));
            };
            if !matches!(timeout_at(waiting.deadline, changes.changed()).await, Ok(Ok(()))) {
                break waiting.index;
            }
        }
    }

    /// Streams rows for instances that are too many for one response in memory.
    pub(crate) fn stream_rows(
        &self,
        index: u64,
        service: Option<&str>,
        encode: InstanceEncoder,
    ) -> BlockingQueryResponse {
        let frames = stream_instances(self.host.client().space(SPACE), service, self.reads.clone(), encode);
        BlockingQueryResponse { index, json: Body::from_stream(frames) }
    }

    /// As [`query_registry`](Self::query_registry), for a response that is encoded row by row.
    pub(crate) async fn query_encoded(
        &self,
        params: &ConsulQueryParams,
        of: RegistryQueryScope<'_>,
        viewpoint: Option<&str>,
        groups_of: Option<InstanceGrouping<'_>>,
        encode_response: &(dyn Fn(&RegistrySnapshot) -> Result<String, ConsulApiError> + Sync),
    ) -> Result<BlockingQueryResponse, ConsulApiError> {
        let waits = params.blocking_query()?;
        // The catalogue does not know its lag, so a query that bounds the lag must read from the cluster.
        let is_stale =
            params.is_flag_set("stale") && params.max_stale()?.is_none() && self.catalogue.is_known();
        let (mut changes, mut cursor) = (self.catalogue.changes(), MirrorCursor::default());
        let read = |is_cached: bool| async move {
            let key =
                format!("{}{:?}", self.listing_key(params), (of, viewpoint, is_cached, groups_of.is_some()));
            let encode = || -> ListingRead<'_, u64, ConsulApiError> {
                Box::pin(async move {
                    let known = match groups_of {
                        Some(groups_of) => self.read_representatives(groups_of).await?,
                        None if is_cached => self.cached_registry(of)?,
                        None => self.read_registry(of).await?,
                    };
                    Ok(hash_json(encode_response(&known)?))
                })
            };
            self.listings.get(&key, &self.reads, &encode).await
        };
        loop {
            let count = *changes.borrow_and_update();
            let listing = read(is_stale).await?;
            let Some(waiting) = waits.filter(|waiting| waiting.has_seen(listing.summary)) else {
                let index = compute_index(listing.summary, next_change_count(waits, count));
                return Ok(self.respond_with(index, listing).await);
            };
            if Instant::now() >= waiting.deadline {
                return Ok(self.respond_with(waiting.index, listing).await);
            }
            drop(listing);
            loop {
                let change = timeout_at(waiting.deadline, changes.changed()).await;
                // A change that is pending hides the timeout.
                let Some(changed) = change.ok().filter(|_| Instant::now() < waiting.deadline) else {
                    let listing = read(true).await?;
                    if waiting.has_seen(listing.summary) {
                        return Ok(self.respond_with(waiting.index, listing).await);
                    }
                    break;
                };
                changed.map_err(|_| ConsulApiError::internal("this node is about to stop"))?;
                if matches!(of, RegistryQueryScope::Service(service) if !self.catalogue.has_changed(service, &mut cursor))
                {
                    continue;
                }
                // Read from the cluster only if the cache suggests a different response.
                if !waiting.has_seen(read(true).await?.summary) {
                    break;
                }
            }
        }
    }
}
