//! A job's read position in its source. It is committed atomically with the state derived from the records.

use client::files::FileVersion;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// The position of the next record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SourcePosition {
    Topic(TopicPosition),
    Keys(KeySourcePosition),
    Files(FileSourcePosition),
    #[serde(rename = "cluster_files")]
    ClusterFiles(ClusterSourcePosition),
    Log(LogPosition),
}

/// The position in a topic of the partitioned log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) topic_id: u64,
    /// The next offset of each partition. Partitions that were added later are read from offset 0.
    pub(crate) next: Vec<u64>,
    /// The offsets before which a batch ends; `None` for a stream.
    pub(crate) until: Option<Vec<u64>>,
}

impl LogPosition {
    pub(crate) fn next_offset(&self, partition: u32) -> u64 {
        self.next.get(partition as usize).copied().unwrap_or(0)
    }

    pub(crate) fn advance_to(&mut self, partition: u32, next: u64) {
        let index = partition as usize;
        self.next.resize(self.next.len().max(index + 1), 0);
        self.next[index] = next;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicPosition {
    /// The next offset.
    pub(crate) next: u64,
    /// The last offset of a batch; `None` for a stream.
    pub(crate) until: Option<u64>,
}

/// The position in a key source: for each shard, the revision up to which changes were processed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeySourcePosition {
    pub(crate) seen: BTreeMap<u32, u64>,
    /// The watch's resume token; `None` if all keys must be listed first.
    pub(crate) token: Option<String>,
    pub(crate) listing: Option<KeyListingProgress>,
}

/// A listing in progress. Changes made meanwhile are read from the watch afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyListingProgress {
    /// The listing skips revisions later than these.
    pub(crate) until: BTreeMap<u32, u64>,
    /// The last key processed, in base64.
    pub(crate) after: Option<String>,
    /// The watch token from the start of the listing.
    pub(crate) token: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSourcePosition {
    /// By each file's stable number.
    pub(crate) files: BTreeMap<u32, FileReadPosition>,
    /// Whether files that appear later are ignored.
    pub(crate) is_closed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileReadPosition {
    pub(crate) path: String,
    /// Distinguishes it from another file with the same path.
    pub(crate) inode: u64,
    /// The length and checksum of its first bytes.
    pub(crate) first: (u64, u32),
    /// The first byte that was not read.
    pub(crate) next: u64,
    /// Where a batch ends.
    pub(crate) until: Option<u64>,
}

/// The position in the cluster's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterSourcePosition {
    /// The files that are being read, by numbers that later files use again.
    pub(crate) open: BTreeMap<u32, ClusterFilePosition>,
    /// The [hashes](file_version_hash) of the files that were read to their end and still exist.
    pub(crate) finished: BTreeSet<u64>,
    /// Whether files that appear later are ignored.
    pub(crate) is_closed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterFilePosition {
    pub(crate) version: FileVersion,
    /// The first byte that was not read.
    pub(crate) next: u64,
}

/// Stands for a version of a file in checkpoints, so it must never change.
pub(crate) fn file_version_hash(file: &FileVersion) -> u64 {
    let digest = Sha256::digest(format!("{}\n{}", file.etag, file.path));
    digest.iter().take(8).fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}

/// A position update that a source emits between records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PositionUpdate {
    Number(u64),
    /// A key that was listed.
    Listed {
        key: String,
    },
    /// A change from the watch.
    Changed {
        shard: u32,
        revision: u64,
    },
    /// All changes up to this token were processed.
    Token(String),
    /// All keys must be listed, because changes may have been missed.
    Listing(KeyListingProgress),
    /// All keys have been listed.
    AllListed,
    /// A line of a file ends here.
    Line {
        file: u32,
        next: u64,
    },
    /// A file was found, or is read again from its start.
    File {
        file: u32,
        at: FileReadPosition,
    },
    /// A file has disappeared.
    Gone {
        file: u32,
    },
    /// A file of the cluster is read from now on.
    Opened {
        file: u32,
        at: ClusterFilePosition,
    },
    /// Nothing more is read from a file of the cluster, and its number is free.
    Finished {
        file: u32,
    },
    /// The finished files with these hashes no longer exist.
    Forgotten(Vec<u64>),
    /// A batch has opened its last file of the cluster.
    Closed,
    /// A partition of the log is read up to here.
    Offset {
        partition: u32,
        next: u64,
    },
    /// Retention has removed a partition's unread records up to here.
    Expired {
        partition: u32,
        next: u64,
    },
}

impl PositionUpdate {
    /// The partition and offset of an update from the partitioned log.
    pub(crate) fn log_offset(&self) -> Option<(u32, u64)> {
        match *self {
            Self::Offset { partition, next } | Self::Expired { partition, next } => Some((partition, next)),
            _ => None,
        }
    }
}

impl SourcePosition {
    /// Advances the position past `mark`.
    ///
    /// # Panics
    /// If the mark belongs to another kind of source.
    pub(crate) fn advance(&mut self, mark: &PositionUpdate) {
        match (self, mark) {
            (Self::Topic(at), PositionUpdate::Number(number)) => at.next = number + 1,
            (Self::Keys(at), PositionUpdate::Changed { shard, revision }) => {
                let seen = at.seen.entry(*shard).or_default();
                *seen = (*seen).max(*revision);
            }
            (Self::Keys(at), PositionUpdate::Token(token)) => at.token = Some(token.clone()),
            (Self::Keys(at), PositionUpdate::Listing(listing)) => at.listing = Some(listing.clone()),
            (
                Self::Keys(KeySourcePosition { listing: Some(listing), .. }),
                PositionUpdate::Listed { key },
            ) => {
                listing.after = Some(key.clone());
            }
            (Self::Keys(at), PositionUpdate::AllListed) => {
                if let Some(KeyListingProgress { until, token, .. }) = at.listing.take() {
                    (at.seen, at.token) = (until, Some(token));
                }
            }
            (Self::Files(at), PositionUpdate::Line { file, next }) => {
                if let Some(file) = at.files.get_mut(file) {
                    file.next = *next;
                }
            }
            (Self::Files(at), PositionUpdate::File { file, at: found }) => {
                drop(at.files.insert(*file, found.clone()))
            }
            (Self::Files(at), PositionUpdate::Gone { file }) => drop(at.files.remove(file)),
            (Self::ClusterFiles(at), PositionUpdate::Line { file, next }) => {
                if let Some(file) = at.open.get_mut(file) {
                    file.next = *next;
                }
            }
            (Self::ClusterFiles(at), PositionUpdate::Opened { file, at: found }) => {
                drop(at.open.insert(*file, found.clone()))
            }
            (Self::ClusterFiles(at), PositionUpdate::Finished { file }) => {
                at.finished.extend(at.open.remove(file).map(|file| file_version_hash(&file.version)));
            }
            (Self::ClusterFiles(at), PositionUpdate::Forgotten(hashes)) => {
                for hash in hashes {
                    at.finished.remove(hash);
                }
            }
            (Self::ClusterFiles(at), PositionUpdate::Closed) => at.is_closed = true,
            (
                Self::Log(at),
                PositionUpdate::Offset { partition, next } | PositionUpdate::Expired { partition, next },
            ) => {
                at.advance_to(*partition, *next);
            }
            (position, mark) => panic!("position update does not match the source: {position:?}, {mark:?}"),
        }
    }
}
