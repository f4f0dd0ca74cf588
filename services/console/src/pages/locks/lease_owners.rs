//! Tells the user's leases from those of flotilla's services, by the keys that are attached to them.
//!
//! A lookup asks every group, so the results are cached, and each rendering of the page renews only the oldest few.

use crate::pages::keys::SpaceKind;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::Deserialize;
use service_host::{Failure, Host};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How many keys of a lease are shown.
pub(super) const SHOWN_KEYS_MAX: usize = 3;

const LOOKUPS_MAX: usize = 40;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Who uses a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LeaseOwner {
    User,
    Service,
    /// It has no keys to tell by.
    Anonymous,
    /// Its keys have not been read.
    #[default]
    Unknown,
}

/// What a lookup found.
#[derive(Clone, Default)]
pub(super) struct LeaseUsage {
    pub(super) owner: LeaseOwner,
    /// The first keys, each with its space; one more than is shown.
    pub(super) keys: Vec<(String, Vec<u8>)>,
    looked_up_at: Option<Instant>,
}

/// Holds only the leases that the nodes last reported.
#[derive(Default)]
struct LeaseUsageCache(Mutex<BTreeMap<u64, LeaseUsage>>);

#[derive(Deserialize)]
struct LeaseJson {
    keys: Vec<AttachedKeyJson>,
}

#[derive(Deserialize)]
struct AttachedKeyJson {
    space: String,
    key: String,
    #[serde(default)]
    b64: bool,
}

/// The usage of each of `leases`.
pub(super) async fn look_up_leases(host: &Host, leases: BTreeSet<u64>) -> BTreeMap<u64, LeaseUsage> {
    let cache = host.shared::<LeaseUsageCache>();
    let mut usages = leases
        .into_iter()
        .map(|lease| (lease, cache.0.lock().get(&lease).cloned().unwrap_or_default()))
        .collect_map();
    let mut stale = Vec::from_iter(
        usages.iter_mut().filter(|(_, usage)| usage.looked_up_at.is_none_or(|at| at.elapsed() >= CACHE_TTL)),
    );
    stale.sort_indirect_by_key(|(_, usage)| usage.looked_up_at);
    stale.truncate(LOOKUPS_MAX);
    join_all(stale.into_iter().map(|(lease, usage)| usage.renew(host, *lease))).await;
    cache.0.lock().clone_from(&usages);
    usages
}

impl LeaseUsage {
    async fn renew(&mut self, host: &Host, lease: u64) {
        match read_attached_keys(host, lease).await {
            Ok(keys) => {
                self.owner = match keys.iter().any(|(space, _)| SpaceKind::of(host, space) == SpaceKind::User)
                {
                    true => LeaseOwner::User,
                    false if keys.is_empty() => LeaseOwner::Anonymous,
                    false => LeaseOwner::Service,
                };
                self.keys = keys;
            }
            Err(error) => tracing::debug!(lease, %error, "cannot list the keys of a lease"),
        }
        self.looked_up_at = Some(Instant::now());
    }
}

async fn read_attached_keys(host: &Host, lease: u64) -> Result<Vec<(String, Vec<u8>)>, Failure> {
    let path = format!("/v1/leases/{lease}?keys={}", SHOWN_KEYS_MAX + 1);
    let body = timeout(LOOKUP_TIMEOUT, host.client().get_from_any_node(&path)).await??;
    let keys = serde_json::from_slice::<LeaseJson>(&body)?.keys.into_iter();
    keys.map(|AttachedKeyJson { space, key, b64 }| {
        Ok((space, if b64 { BASE64.decode(key)? } else { key.into_bytes() }))
    })
    .collect()
}
