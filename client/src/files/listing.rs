//! The pages of a bucket's listing.

use serde::Deserialize;

/// Whether a listing descends into folders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListDepth {
    /// Keys with a slash after the prefix are grouped into folders.
    OneLevel,
    /// Every key is listed.
    Recursive,
}

/// A page of a listing, in order of key.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct FilePage {
    /// The files.
    pub files: Vec<FileMetadata>,
    /// The folders, as `BUCKET/PREFIX/`.
    #[serde(default)]
    pub folders: Vec<String>,
    /// The cursor of the next page; `None` on the last.
    pub next: Option<String>,
}

/// What a listing says about a file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct FileMetadata {
    /// `BUCKET/KEY`.
    pub path: String,
    /// The length in bytes.
    pub size: u64,
    /// Changes with the content.
    pub etag: String,
    /// The SHA-256 in hex. Files that were written through S3 or tus may have none.
    pub sha256: Option<String>,
    /// When it was written, in ms since 1970.
    #[serde(default)]
    pub modified_ms: u64,
}
