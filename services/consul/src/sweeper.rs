//! Ends sessions whose checks fail, and releases the keys of sessions that have ended. It runs on one node at a time.
//!
//! After one pass over all sessions it works from changes: a new session, an ended one or a changed check costs work for the
//! sessions that it concerns. The catalogue only says where to look. A session ends by a transaction that is conditional on
//! linearizable reads of its check.

use crate::locks::{EndedSessionLockReleaser, release_orphaned_locks};
use crate::response::ConsulApiError;
use crate::session_checks::{SessionCheckRef, is_healthy};
use crate::session_record::{self, SESSIONS, SessionRecord};
use crate::state::ConsulApiState;
use client::{Change, ChangeKind, Client, WatchTarget};
use common::btree::CollectBTree;
use service_registry_engine::{CheckId, MirrorCursor};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The full pass repeats in case the watch hangs on a paused node. The interval is this time per session, so that its share
/// of the CPU stays constant, and at least the minimum.
const PASS_INTERVAL_PER_SESSION: Duration = Duration::from_millis(20);
const PASS_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// Checks to examine, each with the place where the catalogue has seen it change.
type ChecksToVerify = BTreeMap<SessionCheckRef, Option<CheckId>>;

/// Which sessions depend on which checks. The two maps are inverses; neither has empty values.
#[derive(Debug, Default)]
struct SessionCheckIndex {
    by_check: BTreeMap<SessionCheckRef, BTreeSet<String>>,
    by_session: BTreeMap<String, Vec<SessionCheckRef>>,
}

/// Runs until the cluster fails a request.
pub(crate) async fn sweep_sessions(state: &ConsulApiState) -> Result<(), ConsulApiError> {
    loop {
        sweep_from_listing(state, &state.kv_client()).await?;
    }
}

/// Makes a full pass, then follows changes until the next one is due.
async fn sweep_from_listing(state: &ConsulApiState, keys: &Client) -> Result<(), ConsulApiError> {
    let mut watch = keys.watch(WatchTarget::prefix(SESSIONS).with_values()).await?;
    let (mut registry_changes, mut cursor) = (state.catalogue.changes(), MirrorCursor::default());
    let (mut dependents, count) = build_session_index(keys).await?;
    let next_pass = Instant::now() + PASS_INTERVAL_MIN.max(PASS_INTERVAL_PER_SESSION.saturating_mul(count));
    let mut suspects = dependents.all_checks();
    loop {
        // The request outlives changes of the registry, which could otherwise cancel it again and again.
        let mut next_batch = pin!(watch.next());
        let batch = loop {
            suspects.extend(dependents.checks_affected_by(state.catalogue.changed_checks(&mut cursor)));
            // The catalogue's first listing queues all checks again.
            if state.catalogue.is_known() {
                invalidate_unhealthy_sessions(state, keys, &dependents, &suspects).await?;
            }
            suspects.clear();
            tokio::select! {
                batch = &mut next_batch => break batch?,
                Ok(()) = registry_changes.changed() => {}
                () = sleep_until(next_pass) => return Ok(()),
            }
        };
        if batch.compacted {
            return Ok(());
        }
        for Change { kind, key, value, .. } in batch.changes {
            let id = String::from_utf8_lossy(&key[SESSIONS.len()..]);
            if kind == ChangeKind::Delete {
                dependents.remove_session(&id);
                EndedSessionLockReleaser::new(keys, &id).release_all_keys().await?;
            } else if let Some(session) = value.and_then(|value| serde_json::from_slice(&value).ok()) {
                suspects
                    .extend(dependents.insert_session(&id, &session).into_iter().map(|check| (check, None)));
            }
        }
    }
}

/// Lists and counts the sessions, and releases the keys of those that have ended.
async fn build_session_index(keys: &Client) -> Result<(SessionCheckIndex, u32), ConsulApiError> {
    let (mut dependents, mut alive) = (SessionCheckIndex::default(), BTreeSet::new());
    for (id, session, _) in session_record::list_session_records(keys).await? {
        dependents.insert_session(&id, &session);
        alive.insert(id);
    }
    release_orphaned_locks(keys, &alive).await?;
    Ok((dependents, u32::try_from(alive.len()).unwrap_or(u32::MAX)))
}

async fn invalidate_unhealthy_sessions(
    state: &ConsulApiState,
    keys: &Client,
    dependents: &SessionCheckIndex,
    suspects: &ChecksToVerify,
) -> Result<(), ConsulApiError> {
    // Listed after all of `dependents` were created, so it contains the checks that they were created with.
    let mut listing = None;
    for (check, last_seen) in suspects {
        let Some(ids) = dependents.by_check.get(check) else { continue };
        if is_healthy(check.cached_status(&state.catalogue)) {
            continue;
        }
        let reading = check.locate_and_read_check(state, last_seen.as_ref(), &mut listing).await?;
        if is_healthy(reading.status) {
            continue;
        }
        for id in ids {
            // If the check has changed since the read, the catalogue queues it again.
            if !reading
                .add_conditions(keys.transaction().delete(format!("{SESSIONS}{id}")))
                .commit()
                .await?
                .held
            {
                break;
            }
            EndedSessionLockReleaser::new(keys, id).release_all_keys().await?;
        }
    }
    Ok(())
}

impl SessionCheckIndex {
    /// Adds a session, and returns those of its checks that can fail.
    fn insert_session(&mut self, id: &str, session: &SessionRecord) -> Vec<SessionCheckRef> {
        let checks: Vec<SessionCheckRef> = session.checks().filter(|check| !check.always_passes()).collect();
        for check in &checks {
            self.by_check.entry(check.clone()).or_default().insert(id.to_owned());
        }
        if !checks.is_empty() {
            self.by_session.insert(id.to_owned(), checks.clone());
        }
        checks
    }

    fn remove_session(&mut self, id: &str) {
        for check in self.by_session.remove(id).unwrap_or_default() {
            let Some(ids) = self.by_check.get_mut(&check) else { continue };
            ids.remove(id);
            if ids.is_empty() {
                self.by_check.remove(&check);
            }
        }
    }

    fn all_checks(&self) -> ChecksToVerify {
        self.by_check.keys().map(|check| (check.clone(), None)).collect_map()
    }

    /// The sessions' checks among the registry's checks that have changed; all of them for `None`.
    fn checks_affected_by(&self, changed: Option<BTreeSet<CheckId>>) -> ChecksToVerify {
        let Some(changed) = changed else { return self.all_checks() };
        let mut suspects = ChecksToVerify::new();
        for id in changed {
            let first = SessionCheckRef { name: id.name.clone(), node: String::new() };
            let named = self
                .by_check
                .range(first..)
                .map(|(check, _)| check)
                .take_while(|check| check.name == id.name);
            suspects.extend(named.map(|check| (check.clone(), Some(id.clone()))));
        }
        suspects
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use service_registry_engine::CheckSubject;

    /// A changed check makes the sweeper examine that check alone, however many sessions there are.
    #[test]
    fn a_changed_check_concerns_only_its_own_sessions() {
        let mut dependents = SessionCheckIndex::default();
        for n in 0..500 {
            let session = json!({
                "name": "", "node": "flotilla", "checks": ["serfHealth", format!("service:{n}")],
                "terms": {"deletes": false, "delay_ms": 0}, "ttl": "", "lease": 0,
            });
            assert_eq!(
                dependents.insert_session(&n.to_string(), &serde_json::from_value(session).unwrap()).len(),
                1
            );
        }
        let changed = || Some([CheckId::new(CheckSubject::Program("web", "7"), "service:7")].into());
        assert_eq!(
            (dependents.checks_affected_by(changed()).len(), dependents.checks_affected_by(None).len()),
            (1, 500)
        );
        dependents.remove_session("7");
        assert_eq!((dependents.checks_affected_by(changed()).len(), dependents.by_check.len()), (0, 499));
    }
}
