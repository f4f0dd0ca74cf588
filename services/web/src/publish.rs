//! Publishes, rolls back and removes sites. File chunks are uploaded first; one transaction then switches all hosts.

use crate::blobs::{CHUNK_BYTES, CachedBlobReader, chunk_key, hex_digest, store_blob};
use crate::content_type::{COMPRESSED_MIN, content_type_of, gzip_compress, is_compressible};
use crate::folder::mtime_seconds;
use crate::public_folders::request_permission;
use crate::rules::SiteRules;
use crate::site::{CompressedBlob, ManifestEntry, SiteManifest};
use crate::sites::{ANY, SITES, SiteRecord, decode_site_record};
use crate::versions::{HostPublishResult, SiteVersionStore};
use crate::walk::list_site_files;
use crate::warnings::BoundedWarnings;
use client::files::FileUrl;
use client::{Client, Error, Range};
use schemars::JsonSchema;
use serde::Serialize;
use service_host::Failure;
use service_recipes::{RwLock, scan_prefix};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

/// The lock that publishers share and garbage collection takes exclusively.
pub(crate) const PUBLISHING: &str = "publishing";

/// A file up to this many bytes is read into memory, and compressed if that helps.
const IN_MEMORY_BYTES_MAX: u64 = 32 << 20;

/// The TTL of a publisher's lock.
const LOCK_TTL: Duration = Duration::from_secs(30);

/// Normalizes a host name for use in keys.
///
/// # Errors
/// If the name is invalid.
fn normalize_host(name: &str) -> Result<String, Failure> {
    let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let is_port = name.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') && !host.contains('['));
    match name == ANY || (!name.is_empty() && name.bytes().all(is_of_name) && !is_port) {
        true => Ok(name.to_lowercase()),
        false => Err(format!("a host is a name or an address, without its port: {name}").into()),
    }
}

/// Uploads file contents to the cluster.
struct BlobUploader<'a> {
    client: &'a Client,
    /// Hashes that are already stored.
    known: HashSet<String>,
    uploaded_bytes: u64,
}

impl BlobUploader<'_> {
    async fn upload_blob(&mut self, bytes: &[u8]) -> Result<String, Error> {
        let hash = hex_digest(Sha256::new_with_prefix(bytes));
        if self.known.contains(&hash) {
            return Ok(hash);
        }
        store_blob(self.client, &hash, bytes).await?;
        self.known.insert(hash.clone());
        self.uploaded_bytes += bytes.len() as u64;
        Ok(hash)
    }

    /// Uploads a file too large for memory. It is read twice and must not change meanwhile.
    async fn upload_large_file(&mut self, place: &Path) -> Result<String, Failure> {
        let (mut hasher, mut file) = (Sha256::new(), File::open(place)?);
        while let Some(piece) = read_next_chunk(&mut file)? {
            hasher.update(&piece);
        }
        let hash = hex_digest(hasher);
        if self.known.contains(&hash) {
            return Ok(hash);
        }
        let (mut hasher, mut file) = (Sha256::new(), File::open(place)?);
        for number in 0.. {
            let Some(piece) = read_next_chunk(&mut file)? else { break };
            hasher.update(&piece);
            self.client.put(chunk_key(&hash, number), &piece).await?;
            self.uploaded_bytes += piece.len() as u64;
        }
        match hex_digest(hasher) == hash {
            true => Ok(hash),
            false => Err("it changed while it was being published".into()),
        }
    }

    async fn upload_file(&mut self, path: &str, place: &Path) -> Result<ManifestEntry, Failure> {
        let metadata = fs::metadata(place)?;
        let modified = mtime_seconds(&metadata);
        if metadata.len() > IN_MEMORY_BYTES_MAX {
            let hash = self.upload_large_file(place).await?;
            return Ok(ManifestEntry { hash, bytes: metadata.len(), modified, gzip: None });
        }
        let bytes = fs::read(place)?;
        let hash = self.upload_blob(&bytes).await?;
        let gzip = match is_compressible(&content_type_of(path)) && bytes.len() >= COMPRESSED_MIN {
            true => Some(gzip_compress(&bytes)?).filter(|smaller| smaller.len() < bytes.len() / 10 * 9),
            false => None,
        };
        let gzip = match gzip {
            Some(gzip) => {
                Some(CompressedBlob { hash: self.upload_blob(&gzip).await?, bytes: gzip.len() as u64 })
            }
            None => None,
        };
        Ok(ManifestEntry { hash, bytes: bytes.len() as u64, modified, gzip })
    }
}

fn read_next_chunk(file: &mut File) -> io::Result<Option<Vec<u8>>> {
    let mut piece = Vec::with_capacity(CHUNK_BYTES);
    file.take(CHUNK_BYTES as u64).read_to_end(&mut piece)?;
    Ok((!piece.is_empty()).then_some(piece))
}

/// Manages published sites through a client of their space.
pub(crate) struct SitePublisher {
    client: Client,
}

impl SitePublisher {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Atomically publishes the folder `root` for `hosts`, and returns a summary.
    pub(crate) async fn publish(&self, root: &Path, hosts: &[String]) -> Result<String, Failure> {
        let hosts =
            hosts.iter().map(|name| normalize_host(name)).collect::<Result<BTreeSet<String>, Failure>>()?;
        if let Some(folder) = root.to_str().map_or(Ok(None), FileUrl::parse)? {
            return self.publish_cluster_folder(&folder.to_folder(), &hosts).await;
        }
        let mut warnings = BoundedWarnings::default();
        let rules = SiteRules::read_from_folder(root, &mut warnings)?;
        let files = list_site_files(root, &mut warnings)?;
        if files.is_empty() && rules.redirects.to_text().is_empty() {
            return Err(format!("{} has no files to publish", root.display()).into());
        }
        // The lock protects chunks that no site references yet from garbage collection.
        let held = RwLock::new(&self.client, PUBLISHING).ttl(LOCK_TTL).read().await?;
        let mut carrier =
            BlobUploader { client: &self.client, known: self.stored_hashes().await?, uploaded_bytes: 0 };
        let mut manifest = SiteManifest { files: BTreeMap::new(), rules: rules.to_stored(), folder: None };
        for (path, place) in files {
            let entry = carrier
                .upload_file(&path, &place)
                .await
                .map_err(|why| format!("cannot publish {path}: {why}"))?;
            manifest.files.insert(path, entry);
        }
        let versions = SiteVersionStore::new(&self.client).publish(&hosts, &manifest, held.lease()).await?;
        held.release().await?;
        let (files, bytes, shown) =
            (manifest.files.len(), carrier.uploaded_bytes, describe_versions(&hosts, &versions));
        Ok(format!("{warnings}{files} files, {bytes} bytes of them new\n{shown}"))
    }

    /// Makes `hosts` show a folder of the cluster's files, now and after it changes.
    async fn publish_cluster_folder(
        &self,
        folder: &FileUrl,
        hosts: &BTreeSet<String>,
    ) -> Result<String, Failure> {
        // Without the lock, garbage collection could withdraw the permission before a site uses it.
        let held = RwLock::new(&self.client, PUBLISHING).ttl(LOCK_TTL).read().await?;
        let published = async {
            let warnings = request_permission(&self.client, &folder.to_string()).await?;
            let manifest = SiteManifest { folder: Some(folder.to_string()), ..SiteManifest::default() };
            let versions =
                SiteVersionStore::new(&self.client).publish(hosts, &manifest, held.lease()).await?;
            let shown = describe_versions(hosts, &versions);
            Ok::<_, Failure>(format!(
                "{warnings}the files in {folder} are public, including later ones\n{shown}"
            ))
        };
        let published = published.await;
        held.release().await?;
        published
    }

    /// The hashes of the published sites, which need no upload.
    async fn stored_hashes(&self) -> Result<HashSet<String>, Failure> {
        let (mut known, blobs) = (HashSet::new(), CachedBlobReader::new(self.client.clone()));
        for record in self.client.scan(Range::prefix(SITES)).collect(usize::MAX).await? {
            let Some((_, published)) = decode_site_record(&record) else { continue };
            if !known.contains(&published.manifest) {
                known.extend(site_hashes(&blobs, &published).await?.into_iter().flatten());
            }
        }
        Ok(known)
    }

    /// Rolls a host back to `version`, or to the latest version with different content.
    pub(crate) async fn roll_back(&self, name: &str, version: Option<u64>) -> Result<String, Failure> {
        let (host, versions) = (normalize_host(name)?, SiteVersionStore::new(&self.client));
        // Without the lock, the version could be dropped and its files collected while this process is paused.
        let held = RwLock::new(&self.client, PUBLISHING).ttl(LOCK_TTL).read().await?;
        let restored = async {
            let (before, manifest) = versions.find_rollback_target(&host, version).await?;
            if let Some(folder) = &manifest.folder {
                request_permission(&self.client, folder).await?;
            }
            let shown = versions.publish(&BTreeSet::from([host.clone()]), &manifest, held.lease()).await?;
            Ok::<_, Failure>(format!("{host} shows version {}, which is {before} again\n", shown[0].number))
        };
        let restored = restored.await;
        held.release().await?;
        restored
    }

    /// Removes a host's site.
    pub(crate) async fn remove_site(&self, name: &str) -> Result<String, Failure> {
        let host = normalize_host(name)?;
        match self.client.delete(format!("{SITES}{host}")).await {
            Ok(_) => Ok(format!("{host} has no site any more\n")),
            Err(Error::NotFound) => Err(format!("{host} has no site").into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Lists each host's site.
    pub(crate) async fn list_sites(&self) -> Result<Vec<SiteSummary>, Error> {
        let sites = scan_prefix(&self.client, SITES).await?;
        let shown = sites.iter().filter_map(|record| {
            let (version, SiteRecord { files, bytes, folder, .. }) = decode_site_record(record)?;
            let host = String::from_utf8_lossy(&record.key[SITES.len()..]).into_owned();
            Some(SiteSummary { host, version, files, bytes, folder })
        });
        Ok(shown.collect())
    }
}

/// A host's published site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Site")]
pub(crate) struct SiteSummary {
    pub(crate) host: String,
    pub(crate) version: u64,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// The folder of the cluster's files that the host shows. Its files and bytes are not counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) folder: Option<String>,
}

fn describe_versions(hosts: &BTreeSet<String>, versions: &[HostPublishResult]) -> String {
    let line = |(host, version): (&String, &HostPublishResult)| {
        let unchanged = if version.is_new { "" } else { ", which has the same content" };
        format!("{host} shows version {}{unchanged}\n", version.number)
    };
    hosts.iter().zip(versions).map(line).collect()
}

/// All hashes of a site, including its manifest's; `None` if the manifest is missing.
pub(crate) async fn site_hashes(
    blobs: &CachedBlobReader,
    published: &SiteRecord,
) -> Result<Option<Vec<String>>, Failure> {
    if published.folder.is_some() {
        return Ok(Some(Vec::new()));
    }
    let Some(manifest) = blobs.read_blob(&published.manifest).await? else { return Ok(None) };
    let SiteManifest { files, .. } = serde_json::from_slice(&manifest)?;
    let of_files = files.into_values().flat_map(|entry| [Some(entry.hash), entry.gzip.map(|gzip| gzip.hash)]);
    Ok(Some(of_files.flatten().chain([published.manifest.clone()]).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_names() {
        for good in ["*", "Example.test", "10.0.0.7", "[::1]"] {
            assert_eq!(normalize_host(good).unwrap(), good.to_lowercase());
        }
        for bad in ["", "a b", "example.test:80", "a/b", "http://a"] {
            assert!(normalize_host(bad).is_err(), "{bad}");
        }
    }
}
