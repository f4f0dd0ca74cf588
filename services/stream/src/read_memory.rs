//! Counts reads of jobs in the node's memory budget.

use service_host::{Host, MemoryClass, count_scans_times};

pub(crate) const ACCOUNT: &str = "stream reads";

/// Runs a read of a job's results. It scans all cells and returns few, so it needs no room to encode each.
pub(crate) async fn count_cells<F: Future>(host: &Host, read: F) -> F::Output {
    count_scans_times(1, &host.memory().account(ACCOUNT, MemoryClass::Read), Box::pin(read)).await.0
}
