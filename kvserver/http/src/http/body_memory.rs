//! Admits request bodies within `body_bytes_in_flight_max` and the node's budget.
//!
//! Keys and services each have that limit, and a small body needs no room, so that slow senders of large bodies stop no put.

use access::{BudgetHolder, FairBudget, MemoryAccount, MemoryClass, RequestMemory, Reservation};
use common::refusals::{Refusal, RefusalKind, RefusalLog};
use http_routes::UNCOUNTED_BYTES_MAX;
use proto::{Code, Error};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a body waits for room within the limit: long enough to evict stalled senders.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct BodyMemory {
    keys: Arc<FairBudget>,
    services: Arc<FairBudget>,
    account: MemoryAccount,
    refusals: RefusalLog,
}

const NO_SHARE: Refusal<'static> = Refusal {
    kind: RefusalKind::Request,
    source: "http bodies",
    reason: "bodies in flight take up all memory set aside for them",
    remedy: "raise http.body_bytes_in_flight_max, and the node's memory limit, which caps it",
};

/// A body's part of the limit and of the budget; `None` for a small body.
pub(crate) type BodyPermit = Option<[Reservation; 2]>;

impl BodyMemory {
    pub(crate) fn new(memory: &RequestMemory, bytes_max: usize) -> Self {
        let [keys, services] = ["http bodies", "http service bodies"]
            .map(|name| FairBudget::with_refusals(name, bytes_max, memory.refusals(), NO_SHARE.remedy));
        Self {
            keys,
            services,
            account: memory.account("http bodies", MemoryClass::Keys),
            refusals: memory.refusals().clone(),
        }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.keys.held_units() + self.services.held_units()
    }

    /// Admits a body for one of the node's own routes.
    pub(crate) async fn admit(&self, holder: &BudgetHolder, bytes: usize) -> Result<BodyPermit, Error> {
        let Some(share) = self.wait_for_share(&self.keys, holder, bytes).await? else { return Ok(None) };
        Ok(Some([share, self.account.with_holder(holder).reserve(bytes).await?]))
    }

    /// Adds room for the `bytes` that a body may decode to.
    pub(crate) async fn admit_decoded(
        &self,
        holder: &BudgetHolder,
        permit: BodyPermit,
        bytes: usize,
    ) -> Result<BodyPermit, Error> {
        let Some([share, mut memory]) = permit else { return self.admit(holder, bytes).await };
        memory.grow(bytes).await?;
        Ok(Some([share, memory]))
    }

    /// Admits a body for a service, which reserves from the budget what it buffers.
    pub(crate) async fn admit_for_service(
        &self,
        holder: &BudgetHolder,
        bytes: usize,
    ) -> Result<Option<Reservation>, Error> {
        self.wait_for_share(&self.services, holder, bytes).await
    }

    async fn wait_for_share(
        &self,
        limit: &Arc<FairBudget>,
        holder: &BudgetHolder,
        bytes: usize,
    ) -> Result<Option<Reservation>, Error> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(None);
        }
        let share = Box::pin(timeout(WAIT_MAX, limit.reserve(holder, bytes..=bytes))).await;
        share.map(Some).map_err(|_| {
            self.refusals.record(NO_SHARE, &format_args!("{bytes} bytes"));
            Error::new(Code::Overloaded, NO_SHARE.reason)
        })
    }
}
