//! A check as read from the cluster, and writes that take effect only while it is unchanged.
//!
//! A [`RegistryCache`](crate::RegistryCache) may be arbitrarily far behind, and a node may pause between a read and a write. Code
//! that removes something because of a check therefore reads a [`GuardedCheckSnapshot`] and [guards](GuardedCheckSnapshot::add_preconditions) its write with
//! it.

use crate::check::{Check, CheckResult, CriticalPeriodStart, HealthStatus, StoredCheck};
use crate::check_id::CheckId;
use crate::instance::StoredInstance;
use crate::registry::Registry;
use client::{Code, Error, LeaseId, Revision, Transaction, Value, WritePrecondition};
use serde_json::Map;

/// One check with its instance and its last report, from linearizable reads.
#[derive(Clone, Debug)]
pub struct GuardedCheckSnapshot {
    id: CheckId,
    /// The checked instance; `None` for a machine, and if it is not registered.
    pub(crate) instance: Option<(StoredInstance, Revision)>,
    pub(crate) stored: Option<(StoredCheck, Revision)>,
    /// Whether the last report of a TTL check is valid.
    is_reported: bool,
    /// Conditions that the keys which were read are unchanged.
    conditions: Vec<(String, WritePrecondition)>,
}

impl GuardedCheckSnapshot {
    /// The current result; `None` if the check or its instance does not exist.
    pub fn current_result(&self) -> Option<CheckResult> {
        let (stored, _) = self.stored.as_ref().filter(|_| self.has_subject())?;
        Some(stored.current_result(self.is_reported))
    }

    /// The check's definition; `None` if the check does not exist.
    pub fn check(&self) -> Option<&Check> {
        self.stored.as_ref().map(|(stored, _)| &stored.check)
    }

    /// The extra fields of the checked instance, as in [`InstanceWithHealth::more`](crate::InstanceWithHealth::more).
    pub fn instance_fields(&self) -> Option<&Map<String, serde_json::Value>> {
        self.instance.as_ref().map(|(entry, _)| &entry.more)
    }

    /// Makes `transaction` conditional on this state. Its current space must be the registry's.
    pub fn add_preconditions(&self, transaction: Transaction) -> Transaction {
        self.conditions.iter().fold(transaction, |transaction, (key, expect)| transaction.when(key, *expect))
    }

    pub(crate) fn has_subject(&self) -> bool {
        self.id.service.is_none() || self.instance.is_some()
    }

    /// The cluster time since which the check of this registration has been critical, if a node has recorded that.
    pub(crate) fn critical_since_ms(&self) -> Option<u64> {
        let ((stored, _), (_, registered)) = (self.stored.as_ref()?, self.instance.as_ref()?);
        let since = stored.critical_since.filter(|since| since.instance_revision == registered.0)?;
        Some(since.cluster_ms)
    }
}

impl Registry {
    /// Reads a check from the cluster.
    ///
    /// # Errors
    /// As [`Client::get`](client::Client::get).
    pub async fn read_check_state(&self, id: &CheckId) -> Result<GuardedCheckSnapshot, Error> {
        let mut conditions = Vec::new();
        let instance = match id.instance_key() {
            Some(key) => parse_with_revision(self.read_with_precondition(key, &mut conditions).await?),
            None => None,
        };
        let stored: Option<(StoredCheck, _)> =
            parse_with_revision(self.read_with_precondition(id.check_key(), &mut conditions).await?);
        // The report is read last, so that one which arrives meanwhile counts.
        let has_ttl = stored.as_ref().is_some_and(|(stored, _)| stored.check.ttl_ms.is_some());
        let is_reported =
            has_ttl && self.read_with_precondition(id.report_key(), &mut conditions).await?.is_some();
        Ok(GuardedCheckSnapshot { id: id.clone(), instance, stored, is_reported, conditions })
    }

    async fn read_with_precondition(
        &self,
        key: String,
        conditions: &mut Vec<(String, WritePrecondition)>,
    ) -> Result<Option<Value>, Error> {
        let found = match self.client.get(&key).await {
            // A transaction cannot name a key of a space that does not exist.
            Err(Error::Rejected { code: Code::UnknownSpace, .. }) => return Ok(None),
            found => found?,
        };
        conditions.push((key, Value::unchanged(found.as_ref())));
        Ok(found)
    }

    /// Stores the result of a probe. Here and below, `fence` is the lease that made this node the check's owner before the
    /// probe, and false means that the state has changed or that lease has ended.
    pub(crate) async fn store_check_result(
        &self,
        state: &GuardedCheckSnapshot,
        finding: CheckResult,
        fence: LeaseId,
    ) -> Result<bool, Error> {
        self.update_stored_check(state, fence, |stored| stored.set_result(finding)).await
    }

    /// Records that a check has been critical since `cluster_ms` or earlier.
    pub(crate) async fn mark_critical(
        &self,
        state: &GuardedCheckSnapshot,
        cluster_ms: u64,
        fence: LeaseId,
    ) -> Result<bool, Error> {
        let Some((_, Revision(instance_revision))) = state.instance else { return Ok(false) };
        let since = CriticalPeriodStart { cluster_ms, instance_revision };
        self.update_stored_check(state, fence, |stored| stored.critical_since = Some(since)).await
    }

    /// Removes the instance of a check that is critical.
    pub(crate) async fn remove_critical_instance(
        &self,
        state: &GuardedCheckSnapshot,
        fence: LeaseId,
    ) -> Result<bool, Error> {
        let CheckId { service: Some(service), target, .. } = &state.id else { return Ok(false) };
        let is_critical =
            state.current_result().is_some_and(|finding| finding.status == HealthStatus::Critical);
        assert!(is_critical, "only a critical check removes its instance");
        let removal = self.client.transaction().delete(crate::keys::instance_key(service, target)?);
        let is_removed = commit_fenced(state, removal.delete(state.id.check_key()), fence).await?;
        if is_removed {
            self.remove_checks(state.id.subject()).await?;
        }
        Ok(is_removed)
    }

    async fn update_stored_check(
        &self,
        state: &GuardedCheckSnapshot,
        fence: LeaseId,
        change: impl FnOnce(&mut StoredCheck),
    ) -> Result<bool, Error> {
        let Some((mut stored, _)) = state.stored.clone() else { return Ok(false) };
        change(&mut stored);
        commit_fenced(
            state,
            stored.put_with_instance_lease(self.client.transaction(), state.id.check_key().as_bytes()),
            fence,
        )
        .await
    }
}

async fn commit_fenced(
    state: &GuardedCheckSnapshot,
    write: Transaction,
    fence: LeaseId,
) -> Result<bool, Error> {
    match state.add_preconditions(write).while_alive(fence).commit().await {
        Ok(committed) => Ok(committed.held),
        Err(Error::Rejected { code: Code::LeaseEnded, .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Also returns `None` for a malformed value, which listings omit too.
fn parse_with_revision<T: serde::de::DeserializeOwned>(found: Option<Value>) -> Option<(T, Revision)> {
    let found = found?;
    Some((serde_json::from_slice(&found.bytes).ok()?, found.revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check_id::CheckSubject;
    use serde_json::json;

    /// The time for which a check is critical continues across critical results, and starts again after any other result and
    /// with a new registration.
    #[test]
    fn only_an_unbroken_critical_period_counts() {
        let stored = json!({
            "check": {"ttl_ms": 1_000}, "finding": {"status": "critical"}, "tie": 0,
            "critical_since": {"cluster_ms": 500, "instance_revision": 7},
        });
        let entry = json!({"registration": {"address": "a", "port": 1}, "lease": 0});
        let since_after = |statuses: &[HealthStatus], registered: u64| {
            let mut stored: StoredCheck = serde_json::from_value(stored.clone()).unwrap();
            statuses.iter().for_each(|status| stored.set_result(CheckResult::new(*status, "output")));
            let state = GuardedCheckSnapshot {
                id: CheckId::new(CheckSubject::Program("web", "1"), "alive"),
                instance: Some((serde_json::from_value(entry.clone()).unwrap(), Revision(registered))),
                stored: Some((stored, Revision(9))),
                is_reported: false,
                conditions: Vec::new(),
            };
            state.critical_since_ms()
        };
        assert_eq!(since_after(&[HealthStatus::Critical], 7), Some(500));
        assert_eq!(since_after(&[HealthStatus::Warning, HealthStatus::Critical], 7), None);
        assert_eq!(since_after(&[], 8), None);
    }
}
