//! Runs one check on its owner: probes, stores changed results, and removes an instance that stays critical.
//!
//! The catalogue only triggers reads from the cluster. Every write is conditional on a [`GuardedCheckSnapshot`] and on the lease that
//! this node held before the probe, so that neither a stale catalogue nor a pause leads to a wrong write.

use crate::catalogue::RegistryCache;
use crate::check::{CheckResult, HealthStatus};
use crate::check_id::CheckId;
use crate::check_options::{CheckDefinition, ProbeStreak};
use crate::check_state::GuardedCheckSnapshot;
use crate::probe::HealthProber;
use crate::registry::Registry;
use client::{Error, LeaseId, Revision};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The delay after a round whose result could not be stored.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The state that one node's runners share.
#[derive(Clone)]
pub(crate) struct CheckRunnerContext {
    pub(crate) registry: Registry,
    pub(crate) catalogue: Arc<RegistryCache>,
    pub(crate) prober: HealthProber,
    /// The lease by which this node is a checker; `None` until it has one.
    pub(crate) lease: watch::Receiver<Option<LeaseId>>,
}

/// The task that runs one check on its owner node.
pub(crate) struct CheckRunner {
    context: CheckRunnerContext,
    id: CheckId,
    definition: CheckDefinition,
    streak: ProbeStreak,
    /// The newest result that this runner has seen in the catalogue or the cluster, and the revision of its key.
    known: (CheckResult, Revision),
    /// The start of the critical period as the previous round saw it. A removal needs two rounds that agree, so that reports
    /// which waited for a paused or unavailable cluster arrive first.
    critical_since_ms: Option<u64>,
}

impl CheckRunner {
    pub(crate) fn new(context: CheckRunnerContext, id: CheckId, definition: CheckDefinition) -> Self {
        let known = (CheckResult::default(), Revision(0));
        Self { context, id, definition, streak: ProbeStreak::default(), known, critical_since_ms: None }
    }

    /// Runs until this node stops being a checker.
    pub(crate) async fn run_check_loop(mut self) {
        while let Ok(Some(fence)) = self.context.lease.wait_for(Option::is_some).await.map(|lease| *lease) {
            let is_complete = self.run_round(fence).await.unwrap_or_else(|error| {
                let (service, target, check) = (self.id.service.as_deref(), &self.id.target, &self.id.name);
                tracing::warn!(service, target, check, %error, "cannot store the result of a check; retrying");
                false
            });
            let interval = Duration::from_millis(self.definition.check.interval_ms);
            sleep(if is_complete { interval } else { RETRY_DELAY }).await;
        }
    }

    /// False if the check changed during the round, whose result was therefore discarded.
    async fn run_round(&mut self, fence: LeaseId) -> Result<bool, Error> {
        let previous_since_ms = self.critical_since_ms.take();
        let Some(cached) = self.context.catalogue.check_result(&self.id) else { return Ok(false) };
        let cached_status = cached.0.status;
        if cached.1 > self.known.1 {
            self.known = cached;
        }
        let CheckDefinition { check, options } = &self.definition;
        let probed = self.context.prober.probe_with_options(check, options).await;
        let probed = probed.and_then(|probed| self.streak.record_probe(probed, self.known.0.status, options));
        let probed = probed.map(|finding| options.truncate_output(finding));
        let status = probed.as_ref().map_or(cached_status, |finding| finding.status);
        let gone_after_ms = check.gone_after_ms.filter(|_| status == HealthStatus::Critical);
        let gone_after_ms = gone_after_ms.filter(|_| self.id.service.is_some());
        if let Some(finding) = probed.filter(|finding| *finding != self.known.0)
            && !self.store_result(finding, fence).await?
        {
            return Ok(false);
        }
        match gone_after_ms {
            Some(gone_after_ms) => self.deregister_if_overdue(gone_after_ms, previous_since_ms, fence).await,
            None => Ok(true),
        }
    }

    /// Stores a probe's result, unless the check has changed since the probe began.
    async fn store_result(&mut self, finding: CheckResult, fence: LeaseId) -> Result<bool, Error> {
        if finding.status == HealthStatus::Critical {
            // A pause that local clocks missed may have broken the probe's connection. Reading the time makes the host
            // detect the pause and drop the runner.
            self.context.registry.client.fetch_uncached_time().await?;
        }
        let before_probe = self.known.1;
        let Some(state) = self.refresh_state().await?.filter(|_| self.known.1 == before_probe) else {
            return Ok(false);
        };
        let is_stored = self.context.registry.store_check_result(&state, finding, fence).await?;
        // The catalogue may not show this write for a long time.
        self.refresh_state().await?;
        Ok(is_stored)
    }

    /// Records the start of a critical period, and removes the instance once that has lasted `gone_after_ms`.
    async fn deregister_if_overdue(
        &mut self,
        gone_after_ms: u64,
        previous_since_ms: Option<u64>,
        fence: LeaseId,
    ) -> Result<bool, Error> {
        let Some(state) =
            self.refresh_state().await?.filter(|_| self.known.0.status == HealthStatus::Critical)
        else {
            return Ok(true);
        };
        let registry = &self.context.registry;
        let Some(since_ms) = state.critical_since_ms() else {
            let now_ms = registry.client.fetch_uncached_time().await?.latest_ms();
            self.critical_since_ms = Some(now_ms);
            return registry.mark_critical(&state, now_ms, fence).await;
        };
        let now = registry.client.time().await?;
        self.critical_since_ms = Some(since_ms);
        if previous_since_ms != Some(since_ms) || !now.has_passed(since_ms.saturating_add(gone_after_ms)) {
            return Ok(true);
        }
        let is_removed = registry.remove_critical_instance(&state, fence).await?;
        if is_removed {
            let CheckId { service, target: instance, name: check } = &self.id;
            tracing::info!(service, instance, check, "deregistered an instance whose check stayed critical");
        }
        Ok(is_removed)
    }

    /// Reads the check from the cluster into `known`; `None` if it is gone or has another definition.
    async fn refresh_state(&mut self) -> Result<Option<GuardedCheckSnapshot>, Error> {
        let state = self.context.registry.read_check_state(&self.id).await?;
        let (Some((stored, revision)), Some(finding)) = (&state.stored, state.current_result()) else {
            return Ok(None);
        };
        if CheckDefinition::from_stored(stored) != self.definition {
            return Ok(None);
        }
        self.known = (finding, *revision);
        Ok(Some(state))
    }
}
