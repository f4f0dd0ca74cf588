//! A site's files: as a manifest stores them, and as a node serves them.

use crate::content_type::content_type_of;
use crate::rules::StoredRules;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use service_objects::{Object, Objects};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// What a response keeps for a slow client, in bytes, unless the node has memory to spare.
pub(crate) const UNSENT_BYTES_MAX: usize = 64 << 10;

/// The last second that an HTTP date can express, at the end of the year 9999.
const DATE_MAX: u64 = 253_402_300_799;

/// The stored list of a site's files and rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SiteManifest {
    /// By their paths from the site's root, which begin with a slash.
    pub(crate) files: BTreeMap<String, ManifestEntry>,
    #[serde(flatten)]
    pub(crate) rules: StoredRules,
    /// The folder of the cluster's files that replaces the files and rules. The host's record holds it.
    #[serde(skip)]
    pub(crate) folder: Option<String>,
}

impl SiteManifest {
    /// Whether both have the same paths with the same bytes, whatever their dates.
    pub(crate) fn has_same_files(&self, other: &Self) -> bool {
        let contents = self.files.iter().map(|(path, entry)| (path, &entry.hash));
        self.folder == other.folder
            && contents.eq(other.files.iter().map(|(path, entry)| (path, &entry.hash)))
    }
}

/// A file, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    /// The content's SHA-256, in hexadecimal.
    pub(crate) hash: String,
    pub(crate) bytes: u64,
    /// Its `Last-Modified`, in seconds since 1970.
    pub(crate) modified: u64,
    /// The compressed copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gzip: Option<CompressedBlob>,
}

/// A file that was compressed when it was published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompressedBlob {
    pub(crate) hash: String,
    pub(crate) bytes: u64,
}

/// Where a file's bytes are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ContentLocation {
    /// In the cluster, by hash.
    Stored(String),
    Disk(PathBuf),
    Cluster(Box<ClusterFile>),
    Memory(Bytes),
}

/// One version of a file in the cluster's files, with the handle that reads it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterFile {
    pub(crate) objects: Objects,
    pub(crate) object: Arc<Object>,
}

impl PartialEq for ClusterFile {
    fn eq(&self, other: &Self) -> bool {
        self.object.path == other.object.path && self.object.info == other.object.info
    }
}

impl Eq for ClusterFile {}

/// A file that can be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SiteFile {
    pub(crate) content: ContentLocation,
    pub(crate) bytes: u64,
    pub(crate) gzip: Option<(ContentLocation, u64)>,
    /// In quotes.
    pub(crate) etag: String,
    /// In seconds since 1970.
    pub(crate) modified: u64,
    /// No other content that this path has had carries this date or a later one, in seconds since 1970.
    pub(crate) current_since: u64,
    /// `modified` as an HTTP date.
    pub(crate) last_modified: String,
    /// From the site's root.
    pub(crate) path: String,
    pub(crate) content_type: String,
}

impl SiteFile {
    pub(crate) fn new(
        path: &str,
        (content, bytes): (ContentLocation, u64),
        gzip: Option<(ContentLocation, u64)>,
        (etag, modified): (&str, u64),
    ) -> Self {
        let modified = modified.min(DATE_MAX);
        Self {
            content,
            bytes,
            gzip,
            etag: format!("\"{etag}\""),
            modified,
            current_since: modified,
            last_modified: httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(modified)),
            path: path.to_owned(),
            content_type: content_type_of(path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A date beyond what HTTP can express does not keep a site from being served.
    #[test]
    fn any_date_is_served() {
        let file = SiteFile::new("/a", (ContentLocation::Stored("x".into()), 1), None, ("x", u64::MAX));
        assert!(file.last_modified.starts_with("Fri, 31 Dec 9999"));
    }
}
