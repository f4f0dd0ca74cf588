//! The kinds of data that a cluster has whichever services it runs.

use crate::clock::CLOCK_SPACE;
use crate::cluster_settings::SettingsData;
use crate::data_kind::{DataKind, DataSpace};

/// The space that exists while a restore is unfinished. Removing it abandons the restore.
pub const RESTORE_SPACE: &str = "flotilla-restore";

pub(crate) fn builtin_kinds() -> Vec<Box<dyn DataKind>> {
    vec![Box::new(KeyData), Box::new(ChunkData), Box::new(SettingsData)]
}

/// Keys, and the cluster's own spaces. Raft keeps their copies, so the node answers for those before it asks any kind.
struct KeyData;

impl DataKind for KeyData {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn spaces(&self) -> Vec<DataSpace> {
        vec![
            DataSpace::new(access::SPACE),
            DataSpace::new(access::SIGNING_SPACE),
            DataSpace::new(CLOCK_SPACE),
            DataSpace::new(RESTORE_SPACE),
        ]
    }
}

/// The bytes of all blobs.
struct ChunkData;

impl DataKind for ChunkData {
    fn name(&self) -> &'static str {
        "chunks"
    }

    fn spaces(&self) -> Vec<DataSpace> {
        vec![DataSpace::new(chunks::SPACE)]
    }
}
