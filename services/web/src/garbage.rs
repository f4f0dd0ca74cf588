//! Deletes unreferenced chunks, on one node at a time. A lock makes collection and publishing mutually exclusive.

use crate::blobs::{BLOBS, CachedBlobReader};
use crate::deleted_sites::remove_orphaned_versions;
use crate::public_folders::withdraw_unused;
use crate::publish::{PUBLISHING, site_hashes};
use crate::sites::{SITES, decode_site_record};
use crate::versions::VERSIONS;
use client::{Client, Range};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use service_host::{Failure, Host};
use service_recipes::RwLock;
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::sleep;

/// The collection interval.
const COLLECT_INTERVAL: Duration = Duration::from_secs(3_600);

/// Exists for [`COLLECT_INTERVAL`] of cluster time after a collection. A timer would restart with each pause or failover.
const COLLECTED: &str = "garbage/collected";

/// How often the task checks whether a collection is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Chunks deleted per transaction.
const DELETE_BATCH_KEYS: usize = 100;

#[derive(Deserialize)]
struct KeyListPage {
    keys: Vec<ListedKey>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct ListedKey {
    key: String,
}

/// Collects garbage periodically.
pub(crate) async fn run_gc_loop(host: Host) -> Result<(), Failure> {
    loop {
        sleep(CHECK_INTERVAL).await;
        if host.space().get(COLLECTED).await?.is_some() {
            continue;
        }
        let removed = collect_once(&host).await?;
        host.space().transaction().put_for(COLLECTED, "", COLLECT_INTERVAL).commit().await?;
        if removed > 0 {
            tracing::info!(removed, "deleted unreferenced file chunks");
        }
    }
}

async fn collect_once(host: &Host) -> Result<usize, Failure> {
    let client = host.space();
    let held = RwLock::new(&client, PUBLISHING).write().await?;
    withdraw_unused(host.client(), &shown_folders(&client).await?, held.lease()).await?;
    remove_orphaned_versions(&client, held.lease()).await?;
    let needed = referenced_hashes(&client).await?;
    let own = host.listed().await?.ok_or("this node is not in the cluster's node list")?;
    let (mut cursor, mut removed) = (None::<String>, 0);
    loop {
        // The client's scan would also fetch the values.
        let from = cursor.map(|cursor| format!("&cursor={}", utf8_percent_encode(&cursor, NON_ALPHANUMERIC)));
        let path = format!(
            "/v1/spaces/{}/kv?prefix={BLOBS}&keys-only&limit=1000{}",
            host.name(),
            from.unwrap_or_default()
        );
        let page: KeyListPage = serde_json::from_slice(&host.look(&own.http, &path).await?)?;
        let is_needed = |key: &str| {
            let hash = key.strip_prefix(BLOBS).and_then(|rest| rest.split('/').next());
            hash.is_none_or(|hash| needed.contains(hash))
        };
        let garbage: Vec<String> =
            page.keys.into_iter().map(|listed| listed.key).filter(|key| !is_needed(key)).collect();
        for keys in garbage.chunks(DELETE_BATCH_KEYS) {
            // If this node was cut off, a publisher may hold the lock by now.
            let removal = client.transaction().while_alive(held.lease());
            keys.iter().fold(removal, |removal, key| removal.delete(key)).commit().await?;
        }
        removed += garbage.len();
        cursor = page.cursor;
        if cursor.is_none() {
            held.release().await?;
            return Ok(removed);
        }
    }
}

/// The folders of the cluster's files that hosts show now.
async fn shown_folders(client: &Client) -> Result<HashSet<String>, Failure> {
    let sites = client.scan(Range::prefix(SITES)).collect(usize::MAX).await?;
    Ok(sites.iter().filter_map(|record| decode_site_record(record)?.1.folder).collect())
}

/// The hashes that current sites and retained versions reference.
async fn referenced_hashes(client: &Client) -> Result<HashSet<String>, Failure> {
    let (blobs, mut needed) = (CachedBlobReader::new(client.clone()), HashSet::new());
    for prefix in [SITES, VERSIONS] {
        for record in client.scan(Range::prefix(prefix)).collect(usize::MAX).await? {
            let Some((_, published)) = decode_site_record(&record) else { continue };
            if needed.contains(&published.manifest) {
                continue;
            }
            let sums = site_hashes(&blobs, &published).await?;
            // Delete nothing if a manifest is unreadable.
            needed.extend(sums.ok_or("a site's list of files cannot be read")?);
        }
    }
    Ok(needed)
}
