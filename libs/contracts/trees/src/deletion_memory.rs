//! Estimates the memory that deleting keys takes. A deletion adds history before it frees anything, and no node may refuse one:
//! it can be the end of a lease. So nodes keep that much free.

use crate::key_range::KeyRange;
use crate::layout::TreeRoot;
use crate::reader::TreeReader;
use crate::store::OrderedRecords;
use crate::znodes::{DIRECTORY_PREFIX, ZnodeDirectory};

/// What the two records of a change take beside the tree's root, the key and its attributes.
const CHANGE_OVERHEAD_BYTES: usize = 170;

/// For a key with these attributes. A znode's directory also counts the version that each child's deletion adds to it.
pub(crate) fn deletion_bytes(root: TreeRoot<'_>, key: &[u8], attributes: &[u8]) -> u64 {
    let escapes = key.iter().filter(|byte| **byte == 0).count();
    let change_bytes = (CHANGE_OVERHEAD_BYTES + 2 * (root.key().len() + key.len()) + escapes) as u64;
    let directory = is_directory(key).then(|| proto::decode::<ZnodeDirectory>(attributes).ok()).flatten();
    let children = directory.map_or(0, |directory| u64::from(directory.children));
    change_bytes + children * (change_bytes + attributes.len() as u64)
}

fn is_directory(key: &[u8]) -> bool {
    key.starts_with(DIRECTORY_PREFIX.as_bytes())
}

impl<R: OrderedRecords> TreeReader<'_, '_, R> {
    /// For a key that exists.
    pub(crate) fn deletion_bytes_of(self, key: &[u8]) -> u64 {
        let directory = is_directory(key).then(|| self.current_version(key)).flatten();
        deletion_bytes(self.root, key, directory.map_or(&[], |version| version.attributes()))
    }

    /// For all keys.
    pub(crate) fn total_deletion_bytes(self) -> u64 {
        self.current_keys(KeyRange::ALL)
            .map(|version| deletion_bytes(self.root, &version.key(), version.attributes()))
            .fold(0, u64::saturating_add)
    }
}
