//! Limits the number, memory and time of LogQL requests.

use super::response::ApiError;
use service_host::{BudgetHolder, Host, MemoryAccount, MemoryClass};
use service_lines::LineStore;
use service_promql::{QUERY_TIMEOUT, QueryError};
use service_series::MemoryMeter;
use tokio::sync::Semaphore;

/// One permit for each request that may hold a parsed query at once. The rest wait, without memory.
static REQUEST_SLOTS: Semaphore = Semaphore::const_new(8);

/// Runs `work` in a slot, with memory from the node's budget, and for a limited time.
pub(super) async fn run_request<T, F: Future<Output = Result<T, ApiError>>>(
    host: &Host,
    holder: &BudgetHolder,
    work: impl Fn(MemoryMeter) -> F,
) -> Result<T, ApiError> {
    let in_slot = async {
        let _slot = BudgetHolder::wait_for_turn(REQUEST_SLOTS.acquire())
            .await
            .expect("the semaphore is never closed");
        MemoryMeter::run_with_spare(&query_memory(host, holder), LineStore::READ_BYTES_MIN, work).await
    };
    holder.limit_run_time(QUERY_TIMEOUT, Box::pin(in_slot)).await.ok_or(QueryError::Timeout)?
}

pub(super) fn query_memory(host: &Host, holder: &BudgetHolder) -> MemoryAccount {
    host.memory().account("logs queries", MemoryClass::Read).with_holder(holder)
}
