//! How sites get into the cluster, and out of it again. What files hold is brought first, piece by piece; then one transaction has all
//! hosts show the new site, or none.

use crate::blobs::{Blobs, PIECE_BYTES, key, sum};
use crate::folder::{HEADERS, REDIRECTS, is_public, modified, rules};
use crate::kind::{is_compressible, kind_of};
use crate::rules::{headers, redirects};
use crate::site::{Compressed, Entry, Manifest};
use crate::sites::{ANY, Published, SITES, read};
use bytes::Bytes;
use client::{Client, Code, Error, LeaseId, Range, Record, Value};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use service_host::Failure;
use service_recipes::RwLock;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

/// Each site that a host has shown, by its number.
pub(crate) const VERSIONS: &str = "{web}/versions/";

/// So many of them are kept.
const VERSIONS_KEPT: u64 = 5;

/// Held by those who publish, against who cleans up.
pub(crate) const PUBLISHING: &str = "publishing";

/// No site has more files.
const FILES_MAX: usize = 100_000;

/// The pause before hosts are looked at again that others have changed meanwhile.
const PAUSE: Duration = Duration::from_millis(100);

/// A file up to this length is read at once, and compressed where that helps, in bytes.
const AT_ONCE_MAX: u64 = 32 << 20;

/// Shorter files are not worth compressing.
const COMPRESSED_MIN: usize = 256;

/// So many pieces are on their way at once.
const PIECES_AT_ONCE: usize = 8;

/// For how long a publisher that is not heard from still keeps others from cleaning up.
const HOLD: Duration = Duration::from_secs(30);

/// A host as it stands in keys.
///
/// # Errors
/// Where it is none.
fn host(name: &str) -> Result<String, Failure> {
    let is_of_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let is_port = name.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') && !host.contains('['));
    match name == ANY || (!name.is_empty() && name.bytes().all(is_of_name) && !is_port) {
        true => Ok(name.to_lowercase()),
        false => Err(format!("a host is a name or an address, without its port: {name}").into()),
    }
}

/// The files of a site, by their paths there.
fn files(root: &Path) -> Result<BTreeMap<String, PathBuf>, Failure> {
    let root = root.canonicalize().map_err(|error| format!("cannot open {}: {error}", root.display()))?;
    let (mut found, mut folders) = (BTreeMap::new(), vec![(String::new(), root.clone())]);
    let mut seen = HashSet::new();
    while let Some((path, folder)) = folders.pop() {
        // Links can lead round in circles.
        if !seen.insert(folder.clone()) {
            continue;
        }
        for entry in
            fs::read_dir(&folder).map_err(|error| format!("cannot read {}: {error}", folder.display()))?
        {
            let entry = entry?;
            let name = entry.file_name().into_string();
            let name =
                name.map_err(|name| format!("a name is not UTF-8: {}", folder.join(name).display()))?;
            if !is_public(&name) || (path.is_empty() && matches!(name.as_str(), REDIRECTS | HEADERS)) {
                continue;
            }
            let (path, place) = (format!("{path}/{name}"), entry.path());
            let place =
                place.canonicalize().map_err(|error| format!("cannot open {}: {error}", place.display()))?;
            if !place.starts_with(&root) {
                return Err(format!("{path} is a link that leads out of the folder").into());
            }
            match place.is_dir() {
                true => folders.push((path, place)),
                false => drop(found.insert(path, place)),
            }
            if found.len() > FILES_MAX {
                return Err(format!("a site has at most {FILES_MAX} files").into());
            }
        }
    }
    Ok(found)
}

/// Brings what files hold to the cluster.
struct Carrier<'a> {
    client: &'a Client,
    /// What is there already, and stays.
    known: HashSet<String>,
    brought: u64,
    /// The agreed wall time, in seconds since 1970. No file gets a later date, whatever the publisher's clock says.
    now: u64,
}

impl Carrier<'_> {
    async fn bring(&mut self, bytes: &[u8]) -> Result<String, Error> {
        let hash = sum(Sha256::new_with_prefix(bytes));
        if self.known.contains(&hash) {
            return Ok(hash);
        }
        let pieces = (0..).zip(bytes.chunks(PIECE_BYTES).chain(bytes.is_empty().then_some(&[][..])));
        let put = |(piece, bytes)| {
            let (client, key, bytes) =
                (self.client.clone(), key(&hash, piece), Bytes::copy_from_slice(bytes));
            async move { client.put(key, bytes).await }
        };
        let putting: Vec<_> = pieces.map(put).collect();
        stream::iter(putting).buffer_unordered(PIECES_AT_ONCE).try_collect::<Vec<_>>().await?;
        self.known.insert(hash.clone());
        self.brought += bytes.len() as u64;
        Ok(hash)
    }

    /// The same for a file that is too long to be read at once: it is read twice, and must not change meanwhile.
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
        let modified = modified(&metadata).min(self.now);
        if metadata.len() > AT_ONCE_MAX {
            let hash = self.bring_long(place).await?;
            return Ok(Entry { hash, bytes: metadata.len(), modified, gzip: None });
        }
        let bytes = fs::read(place)?;
        let hash = self.bring(&bytes).await?;
        let gzip = match is_compressible(kind_of(path)) && bytes.len() >= COMPRESSED_MIN {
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

/// The way to published sites, by a client of their space.
pub(crate) struct Publisher {
    client: Client,
}

impl Publisher {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Has `hosts` show the site in the folder `root` from one moment on; what was done, for people.
    pub(crate) async fn publish(&self, root: &Path, hosts: &[String]) -> Result<String, Failure> {
        let hosts = hosts.iter().map(|name| host(name)).collect::<Result<Vec<String>, Failure>>()?;
        let (redirects, headers) = (rules(root, REDIRECTS, redirects)?, rules(root, HEADERS, headers)?);
        let files = files(root)?;
        if files.is_empty() {
            return Err(format!("{} has no files to publish", root.display()).into());
        }
        // Nobody cleans up what is not part of a site yet.
        let held = RwLock::new(&self.client, PUBLISHING).ttl(HOLD).read().await?;
        let now = self.now().await?;
        let mut carrier = Carrier { client: &self.client, known: self.known().await?, brought: 0, now };
        let mut manifest = Manifest { files: BTreeMap::new(), redirects, headers };
        for (path, place) in files {
            let entry =
                carrier.entry(&path, &place).await.map_err(|why| format!("cannot publish {path}: {why}"))?;
            manifest.files.insert(path, entry);
        }
        let published = Published {
            manifest: carrier.bring(&serde_json::to_vec(&manifest)?).await?,
            files: manifest.files.len() as u64,
            bytes: manifest.files.values().map(|entry| entry.bytes).sum(),
            shown_since: Some(now),
        };
        let (count, brought) = (published.files, carrier.brought);
        let sites = hosts.into_iter().map(|host| (host, published.clone())).collect();
        let versions = self.show(sites, held.lease()).await?;
        held.release().await?;
        let mut said = format!("{count} files, {brought} bytes of them new\n");
        for (host, version) in versions {
            said += &format!("{host} shows version {version}\n");
        }
        Ok(said)
    }

    /// The agreed wall time, in seconds since 1970.
    async fn now(&self) -> Result<u64, Error> {
        Ok(self.client.time().await?.wall_ms() / 1_000)
    }

    /// Sums of what is shown now, which stays where it is.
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

    async fn shown(&self, host: &str) -> Result<Option<(u64, Published)>, Error> {
        let key = format!("{SITES}{host}");
        let found = self.client.get(&key).await?;
        Ok(found.and_then(|Value { bytes, version, revision }| {
            read(&Record { key: key.into(), value: bytes, version, revision })
        }))
    }

    /// Has hosts show sites, all from one moment on; the numbers of these versions.
    async fn show(
        &self,
        sites: BTreeMap<String, Published>,
        lease: LeaseId,
    ) -> Result<Vec<(String, u64)>, Failure> {
        loop {
            let (mut write, now) = (self.client.transaction().while_alive(lease), self.now().await?);
            let mut versions = Vec::new();
            for (host, site) in &sites {
                let key = format!("{SITES}{host}");
                let found = self.client.get(&key).await?;
                let before = found.as_ref().map_or(0, |found| found.version.0);
                let expect = Value::unchanged(found.as_ref());
                let replaced = found.and_then(|found| serde_json::from_slice::<Published>(&found.bytes).ok());
                let after_replaced = replaced.and_then(|replaced| replaced.shown_since?.checked_add(1));
                let shown_since = Some(now).max(site.shown_since).max(after_replaced);
                let (version, value) =
                    (before + 1, serde_json::to_vec(&Published { shown_since, ..site.clone() })?);
                write = write.when(&key, expect).put(&key, &value).put(numbered(host, version), &value);
                if let Some(old) = version.checked_sub(VERSIONS_KEPT).filter(|old| *old > 0) {
                    write = write.delete(numbered(host, old));
                }
                versions.push((host.clone(), version));
            }
            // Where it is not known whether that took effect, doing it again has the hosts show the same.
            match write.commit().await {
                Ok(written) if written.held => return Ok(versions),
                Ok(_) | Err(Error::Indeterminate { .. }) => sleep(PAUSE).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Has a host show an earlier version again: the one before, unless another is named.
    pub(crate) async fn back(&self, name: &str, version: Option<u64>) -> Result<String, Failure> {
        let host = host(name)?;
        let (now, shown) = self.shown(&host).await?.ok_or_else(|| format!("{host} has no site"))?;
        // Without the lock, the version could be dropped and its files collected while this process is paused.
        let held = RwLock::new(&self.client, PUBLISHING).ttl(HOLD).read().await?;
        let kept = self.client.scan(Range::prefix(format!("{VERSIONS}{host}/"))).collect(usize::MAX).await?;
        let number = |record: &Record| -> Option<u64> {
            std::str::from_utf8(&record.key).ok()?.rsplit('/').next()?.parse().ok()
        };
        let mut kept = kept.iter().rev().filter_map(|record| Some((number(record)?, read(record)?.1)));
        let found = kept.find(|(number, site)| match version {
            Some(version) => *number == version,
            None => *number < now && site.manifest != shown.manifest,
        });
        let (before, site) = found.ok_or_else(|| format!("{host} has no such version any more"))?;
        let versions = self.show(BTreeMap::from([(host.clone(), site)]), held.lease()).await?;
        held.release().await?;
        let version = versions.first().map_or(0, |(_, version)| *version);
        Ok(format!("{host} shows version {version}, which is {before} again\n"))
    }

    /// Has a host show nothing any more.
    pub(crate) async fn remove(&self, name: &str) -> Result<String, Failure> {
        let host = host(name)?;
        match self.client.delete(format!("{SITES}{host}")).await {
            Ok(_) => Ok(format!("{host} has no site any more\n")),
            Err(Error::NotFound) => Err(format!("{host} has no site").into()),
            Err(error) => Err(error.into()),
        }
    }

    /// What each host shows.
    pub(crate) async fn sites(&self) -> Result<Vec<Shown>, Error> {
        let sites = match self.client.scan(Range::prefix(SITES)).collect(usize::MAX).await {
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Vec::new(),
            sites => sites?,
        };
        let shown = sites.iter().filter_map(|record| {
            let (version, Published { files, bytes, .. }) = read(record)?;
            let host = String::from_utf8_lossy(&record.key[SITES.len()..]).into_owned();
            Some(Shown { host, version, files, bytes })
        });
        Ok(shown.collect())
    }
}

/// What a host shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Shown {
    pub(crate) host: String,
    pub(crate) version: u64,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

fn numbered(host: &str, version: u64) -> String {
    format!("{VERSIONS}{host}/{version:010}")
}

/// The sums of all that a site consists of, its manifest included; `None` where that is not there.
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

    /// What is hidden stays at home, and a link that leads out is refused by its name.
    #[test]
    fn a_folder_is_walked() {
        let root = tempfile::tempdir().unwrap();
        for folder in ["a/b", ".git", ".well-known"] {
            fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        for name in ["a/b/c.txt", ".git/x", ".well-known/y", "_headers", "a/_headers"] {
            fs::write(root.path().join(name), "x").unwrap();
        }
        std::os::unix::fs::symlink(root.path(), root.path().join("a/round")).unwrap();
        let found: Vec<String> = files(root.path()).unwrap().into_keys().collect();
        assert_eq!(found, ["/.well-known/y", "/a/_headers", "/a/b/c.txt"]);
        std::os::unix::fs::symlink("/", root.path().join("out")).unwrap();
        assert!(files(root.path()).unwrap_err().to_string().contains("/out"));
    }
}
