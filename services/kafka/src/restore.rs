//! How consumer groups and transactions are restored.

use crate::SPACE;
use crate::group::{required_level, restart_retention};
use crate::transaction::DEADLINES;
use proto::{Error, FormatLevel};
use service_host::{RestoreGap, RestorePlan, RestoreStage};

/// See the module.
#[derive(Default)]
pub(crate) struct KafkaRestorePlan {
    level: Option<FormatLevel>,
}

impl RestorePlan for KafkaRestorePlan {
    fn covers(&self, space: &str) -> bool {
        space == SPACE
    }

    fn collect(&mut self, space: &str, is_restored: bool, key: &[u8], value: &[u8]) {
        if is_restored && space == SPACE {
            self.level = self.level.max(required_level(key, value));
        }
    }

    fn format_level(&self) -> FormatLevel {
        self.level.unwrap_or(FormatLevel::FIRST)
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
