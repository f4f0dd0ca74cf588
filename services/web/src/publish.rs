//! Publishes, rolls back and removes sites. File chunks are uploaded first; one transaction then switches all hosts.

use crate::blobs::{Blobs, PIECE_BYTES, key, store, sum};
use crate::folder::modified;
use crate::kind::{is_compressible, kind_of};
use crate::rules::Rules;
use crate::site::{Compressed, Entry, Manifest};
use crate::sites::{ANY, Published, SITES, read};
use crate::versions::Versions;
use crate::walk::files;
use crate::warnings::Warnings;
use client::{Client, Error, Range};
use flate2::Compression;
use flate2::write::GzEncoder;
use schemars::JsonSchema;
use serde::Serialize;
use service_host::Failure;
use service_recipes::{RwLock, scan_prefix};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

/// The lock that publishers share and garbage collection takes exclusively.
pub(crate) const PUBLISHING: &str = "publishing";

/// A file up to this many bytes is read into memory, and compressed if that helps.
const AT_ONCE_MAX: u64 = 32 << 20;

/// Shorter files are not worth compressing.
const COMPRESSED_MIN: usize = 256;

/// The TTL of a publisher's lock.
const HOLD: Duration = Duration::from_secs(30);

/// Normalizes a host name for use in keys.
///
/// # Errors
/// If the name is invalid.
fn host(name: &str) -> Result<String, Failure> {
    let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let is_port = name.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') && !host.contains('['));
    match name == ANY || (!name.is_empty() && name.bytes().all(is_of_name) && !is_port) {
        true => Ok(name.to_lowercase()),
        false => Err(format!("a host is a name or an address, without its port: {name}").into()),
    }
}

/// Uploads file contents to the cluster.
struct Carrier<'a> {
    client: &'a Client,
    /// Hashes that are already stored.
    known: HashSet<String>,
    brought: u64,
}

impl Carrier<'_> {
    async fn bring(&mut self, bytes: &[u8]) -> Result<String, Error> {
        let hash = sum(Sha256::new_with_prefix(bytes));
        if self.known.contains(&hash) {
            return Ok(hash);
        }
        store(self.client, &hash, bytes).await?;
        self.known.insert(hash.clone());
        self.brought += bytes.len() as u64;
        Ok(hash)
    }

    /// Uploads a file too large for memory. It is read twice and must not change meanwhile.
    async fn bring_long(&mut self, place: &Path) -> Result<String, Failure> {
        let (mut hasher, mut file) = (Sha256::new(), File::open(place)?);
        while let Some(piece) = next_piece(&mut file)? {
            hasher.update(&piece);
        }
        let hash = sum(hasher);
        if self.known.contains(&hash) {
            return Ok(hash);
        }
        let (mut hasher, mut file) = (Sha256::new(), File::open(place)?);
        for number in 0.. {
            let Some(piece) = next_piece(&mut file)? else { break };
            hasher.update(&piece);
            self.client.put(key(&hash, number), &piece).await?;
            self.brought += piece.len() as u64;
        }
        match sum(hasher) == hash {
            true => Ok(hash),
            false => Err("it has changed while it was published".into()),
        }
    }

    async fn entry(&mut self, path: &str, place: &Path) -> Result<Entry, Failure> {
        let metadata = fs::metadata(place)?;
        let modified = modified(&metadata);
        if metadata.len() > AT_ONCE_MAX {
            let hash = self.bring_long(place).await?;
            return Ok(Entry { hash, bytes: metadata.len(), modified, gzip: None });
        }
        let bytes = fs::read(place)?;
        let hash = self.bring(&bytes).await?;
        let gzip = match is_compressible(&kind_of(path)) && bytes.len() >= COMPRESSED_MIN {
            true => Some(compressed(&bytes)?).filter(|smaller| smaller.len() < bytes.len() / 10 * 9),
            false => None,
        };
        let gzip = match gzip {
            Some(gzip) => Some(Compressed { hash: self.bring(&gzip).await?, bytes: gzip.len() as u64 }),
            None => None,
        };
        Ok(Entry { hash, bytes: bytes.len() as u64, modified, gzip })
    }
}

fn next_piece(file: &mut File) -> io::Result<Option<Vec<u8>>> {
    let mut piece = Vec::with_capacity(PIECE_BYTES);
    file.take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
    Ok((!piece.is_empty()).then_some(piece))
}

fn compressed(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// Manages published sites through a client of their space.
pub(crate) struct Publisher {
    client: Client,
}

impl Publisher {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Atomically publishes the folder `root` for `hosts`, and returns a summary.
    pub(crate) async fn publish(&self, root: &Path, hosts: &[String]) -> Result<String, Failure> {
        let hosts = hosts.iter().map(|name| host(name)).collect::<Result<BTreeSet<String>, Failure>>()?;
        let mut warnings = Warnings::default();
        let rules = Rules::read(root, &mut warnings)?;
        let files = files(root, &mut warnings)?;
        if files.is_empty() && rules.redirects.to_text().is_empty() {
            return Err(format!("{} has no files to publish", root.display()).into());
        }
        // The lock protects chunks that no site references yet from garbage collection.
        let held = RwLock::new(&self.client, PUBLISHING).ttl(HOLD).read().await?;
        let mut carrier = Carrier { client: &self.client, known: self.known().await?, brought: 0 };
        let mut manifest = Manifest { files: BTreeMap::new(), rules: rules.to_stored() };
        for (path, place) in files {
            let entry =
                carrier.entry(&path, &place).await.map_err(|why| format!("cannot publish {path}: {why}"))?;
            manifest.files.insert(path, entry);
        }
        let versions = Versions::new(&self.client).show(&hosts, &manifest, held.lease()).await?;
        held.release().await?;
        let mut said =
            format!("{warnings}{} files, {} bytes of them new\n", manifest.files.len(), carrier.brought);
        for (host, version) in hosts.iter().zip(versions) {
            let unchanged = if version.is_new { "" } else { ", which has the same content" };
            said += &format!("{host} shows version {}{unchanged}\n", version.number);
        }
        Ok(said)
    }

    /// The hashes of the published sites, which need no upload.
    async fn known(&self) -> Result<HashSet<String>, Failure> {
        let (mut known, blobs) = (HashSet::new(), Blobs::new(self.client.clone()));
        for record in self.client.scan(Range::prefix(SITES)).collect(usize::MAX).await? {
            let Some((_, published)) = read(&record) else { continue };
            if !known.contains(&published.manifest) {
                known.extend(sums(&blobs, &published).await?.into_iter().flatten());
            }
        }
        Ok(known)
    }

    /// Rolls a host back to `version`, or to the latest version with different content.
    pub(crate) async fn back(&self, name: &str, version: Option<u64>) -> Result<String, Failure> {
        let (host, versions) = (host(name)?, Versions::new(&self.client));
        // Without the lock, the version could be dropped and its files collected while this process is paused.
        let held = RwLock::new(&self.client, PUBLISHING).ttl(HOLD).read().await?;
        let restored = async {
            let (before, manifest) = versions.earlier(&host, version).await?;
            let shown = versions.show(&BTreeSet::from([host.clone()]), &manifest, held.lease()).await?;
            Ok::<_, Failure>(format!("{host} shows version {}, which is {before} again\n", shown[0].number))
        };
        let restored = restored.await;
        held.release().await?;
        restored
    }

    /// Removes a host's site.
    pub(crate) async fn remove(&self, name: &str) -> Result<String, Failure> {
        let host = host(name)?;
        match self.client.delete(format!("{SITES}{host}")).await {
            Ok(_) => Ok(format!("{host} has no site any more\n")),
            Err(Error::NotFound) => Err(format!("{host} has no site").into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Lists each host's site.
    pub(crate) async fn sites(&self) -> Result<Vec<Shown>, Error> {
        let sites = scan_prefix(&self.client, SITES).await?;
        let shown = sites.iter().filter_map(|record| {
            let (version, Published { files, bytes, .. }) = read(record)?;
            let host = String::from_utf8_lossy(&record.key[SITES.len()..]).into_owned();
            Some(Shown { host, version, files, bytes })
        });
        Ok(shown.collect())
    }
}

/// A host's published site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Site")]
pub(crate) struct Shown {
    pub(crate) host: String,
    pub(crate) version: u64,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

/// All hashes of a site, including its manifest's; `None` if the manifest is missing.
pub(crate) async fn sums(blobs: &Blobs, published: &Published) -> Result<Option<Vec<String>>, Failure> {
    let Some(manifest) = blobs.whole(&published.manifest).await? else { return Ok(None) };
    let Manifest { files, .. } = serde_json::from_slice(&manifest)?;
    let of_files = files.into_values().flat_map(|entry| [Some(entry.hash), entry.gzip.map(|gzip| gzip.hash)]);
    Ok(Some(of_files.flatten().chain([published.manifest.clone()]).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_names() {
        for good in ["*", "Example.test", "10.0.0.7", "[::1]"] {
            assert_eq!(host(good).unwrap(), good.to_lowercase());
        }
        for bad in ["", "a b", "example.test:80", "a/b", "http://a"] {
            assert!(host(bad).is_err(), "{bad}");
        }
    }
}
