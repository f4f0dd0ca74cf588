//! How consumer groups and transactions are restored.

use crate::SPACE;
use crate::group::restart_retention;
use crate::transaction::DEADLINES;
use proto::Error;
use service_host::{RestoreGap, RestorePlan, RestoreStage};

/// See the module.
pub(crate) struct KafkaRestorePlan;

impl RestorePlan for KafkaRestorePlan {
    fn covers(&self, space: &str) -> bool {
        space == SPACE
    }

    /// A deadline starts the abort of a transaction whose producer is gone.
    fn stage(&self, _space: &str, key: &[u8]) -> RestoreStage {
        if key.starts_with(DEADLINES.as_bytes()) { RestoreStage::Triggers } else { RestoreStage::Contents }
    }

    fn shift_times(
        &self,
        _space: &str,
        key: &[u8],
        value: &mut Vec<u8>,
        gap: &RestoreGap,
    ) -> Result<(), Error> {
        restart_retention(key, value, gap.cluster_ms.end)
    }
}
