//! The blobs that readers on this node are using. The collector asks for them before it ends a released blob.

use crate::blob::BlobId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// Each blob's number of readers.
#[derive(Clone, Debug, Default)]
pub(crate) struct PinnedBlobs(Arc<Mutex<BTreeMap<BlobId, usize>>>);

/// Keeps released blobs readable until it is dropped. It must be taken within the grace period.
#[derive(Debug)]
pub struct BlobPin {
    pinned: PinnedBlobs,
    blobs: Vec<BlobId>,
}

impl PinnedBlobs {
    pub(crate) fn pin(&self, blobs: Vec<BlobId>) -> BlobPin {
        let mut readers = self.0.lock();
        blobs.iter().for_each(|blob| *readers.entry(*blob).or_default() += 1);
        BlobPin { pinned: self.clone(), blobs }
    }

    /// Those of `blobs` that are pinned.
    pub(crate) fn filter(&self, mut blobs: Vec<BlobId>) -> Vec<BlobId> {
        let readers = self.0.lock();
        blobs.retain(|blob| readers.contains_key(blob));
        blobs
    }
}

impl Drop for BlobPin {
    fn drop(&mut self) {
        let mut readers = self.pinned.0.lock();
        for blob in &self.blobs {
            match readers.entry(*blob) {
                Entry::Occupied(entry) if *entry.get() == 1 => drop(entry.remove()),
                entry => drop(entry.and_modify(|count| *count -= 1)),
            }
        }
    }
}
