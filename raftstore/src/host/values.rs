//! The node's settings for values in files.

use super::Host;
use crate::values::stats::ValueStats;

impl Host {
    /// Lets [tiered machines](crate::TieredMachine) move values to files, for good. Earlier releases cannot open the disk afterwards;
    /// what travels between nodes does not change.
    pub fn enable_value_files(&self) {
        self.storage.value_store().enable();
    }

    /// Sets how much memory the values of all machines may take; call it after each measurement of free memory.
    pub fn set_value_memory_budget(&self, bytes: u64) {
        self.storage.value_store().memory.set_budget(bytes);
    }

    /// Caps that budget.
    pub fn limit_value_memory(&self, bytes: u64) {
        self.storage.value_store().memory.set_configured_limit(bytes);
    }

    /// Where this node's values are. Blocks while a machine is busy.
    pub fn value_stats(&self) -> ValueStats {
        self.evictor.stats()
    }
}
