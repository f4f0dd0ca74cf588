//! Removes the versions of deleted sites, so that garbage collection frees their chunks.
//!
//! Browsers may still cache a deleted site, so the host's next site needs later dates. A *tombstone* therefore stays: an empty
//! version 1 with the last date, which the next site overwrites.

use crate::blobs::{hex_digest, store_blob};
use crate::site::SiteManifest;
use crate::sites::{SITES, SiteRecord, decode_site_record};
use crate::versions::{VERSIONS, version_key};
use client::{Client, LeaseId, Record};
use service_host::Failure;
use service_recipes::scan_prefix;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashMap};

/// The most versions of one host that a collection deletes.
const DELETIONS_MAX: usize = 100;

/// The changes to one host's versions.
#[derive(Debug, Default, PartialEq)]
struct VersionCleanup {
    deleted: Vec<u64>,
    tombstone: Option<SiteRecord>,
}

/// Cleans up each host in one transaction. `lease` holds the lock that excludes publishers.
pub(crate) async fn remove_orphaned_versions(client: &Client, lease: LeaseId) -> Result<(), Failure> {
    let sites = scan_prefix(client, SITES).await?;
    let current: HashMap<_, _> =
        sites.iter().map(|site| (&site.key[SITES.len()..], site.version.0)).collect();
    let records = scan_prefix(client, VERSIONS).await?;
    let mut hosts = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (host, number, site) in records.iter().filter_map(parse_version) {
        hosts.entry(host).or_default().insert(number, site);
    }
    let empty_manifest = serde_json::to_vec(&SiteManifest::default())?;
    let empty_hash = hex_digest(Sha256::new_with_prefix(&empty_manifest));
    for (host, versions) in hosts {
        let cleanup = plan_cleanup(current.get(host.as_bytes()).copied(), &versions, &empty_hash);
        if cleanup == VersionCleanup::default() {
            continue;
        }
        let mut write = client.transaction().while_alive(lease);
        if let Some(tombstone) = cleanup.tombstone {
            store_blob(client, &empty_hash, &empty_manifest).await?;
            write = write.put(version_key(host, 1), serde_json::to_vec(&tombstone)?);
        }
        for number in cleanup.deleted {
            write = write.delete(version_key(host, number));
        }
        write.commit().await?;
    }
    Ok(())
}

fn parse_version(record: &Record) -> Option<(&str, u64, SiteRecord)> {
    let (host, number) = str::from_utf8(&record.key).ok()?.strip_prefix(VERSIONS)?.rsplit_once('/')?;
    Some((host, number.parse().ok()?, decode_site_record(record)?.1))
}

/// A host's new site counts from 1 again, so versions above the `current` one belong to a deleted site, too.
fn plan_cleanup(
    current: Option<u64>,
    versions: &BTreeMap<u64, SiteRecord>,
    empty_hash: &str,
) -> VersionCleanup {
    let shown_since = versions.values().filter_map(|site| site.shown_since).max();
    let tombstone = SiteRecord { manifest: empty_hash.to_owned(), shown_since, ..SiteRecord::default() };
    let orphaned = versions.keys().copied().filter(|number| *number > current.unwrap_or(1));
    VersionCleanup {
        deleted: orphaned.take(DELETIONS_MAX).collect(),
        tombstone: (current.is_none() && versions.get(&1) != Some(&tombstone)).then_some(tombstone),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(manifest: &str, since: u64) -> SiteRecord {
        SiteRecord { manifest: manifest.to_owned(), shown_since: Some(since), ..SiteRecord::default() }
    }

    /// A deleted site leaves only its last date, and the next collection writes nothing.
    #[test]
    fn a_deleted_site_leaves_a_tombstone() {
        let cleanup = plan_cleanup(None, &[(1, site("a", 30)), (7, site("b", 20))].into(), "empty");
        assert_eq!(cleanup, VersionCleanup { deleted: vec![7], tombstone: Some(site("empty", 30)) });
        assert_eq!(plan_cleanup(None, &[(1, site("empty", 30))].into(), "empty"), VersionCleanup::default());
    }

    /// A published site keeps its own versions, but not those of its host's deleted site.
    #[test]
    fn a_published_site_keeps_its_versions() {
        let versions = [(1, site("a", 30)), (2, site("b", 40)), (3, site("c", 20))].into();
        assert_eq!(
            plan_cleanup(Some(2), &versions, "empty"),
            VersionCleanup { deleted: vec![3], tombstone: None }
        );
    }

    /// Garbage collection, which stops at an unreadable manifest, can read a tombstone's.
    #[test]
    fn the_empty_manifest_is_readable() {
        let bytes = serde_json::to_vec(&SiteManifest::default()).unwrap();
        assert!(serde_json::from_slice::<SiteManifest>(&bytes).unwrap().files.is_empty());
    }
}
