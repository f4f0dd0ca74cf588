//! What Overview needs beyond the cluster snapshot: the findings of `doctor`, the backups, each service's problems and the stored
//! traffic. Each is a [`CachedCheck`] of its own, so one that waits for a quorum delays neither the page nor the others.

mod cluster;
mod report;

pub(crate) use cluster::{BackupStatus, get_json};
pub(crate) use report::{ListedProblem, ProblemReport};

use crate::cached_check::{CachedCheck, CheckResult};
use crate::stored_traffic::{self, StoredTraffic};
use cluster_doctor::ClusterDiagnosis;
use common::sort::SortIndirect;
use parking_lot::Mutex;
use report::ServiceProblems;
use service_host::{Caller, Failure, Host, MemoryClass, PermissionTarget, Right, count_scans};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// `doctor` may wait for several silent nodes in a row, and the traffic takes several queries.
const SLOW_CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// The most callers whose results are kept. An open page keeps those of its own caller in any case.
const CALLERS_MAX: usize = 32;

/// One check for each of [`Host::pages`], in the same order.
type ServiceChecks = Arc<[CachedCheck<ServiceProblems>]>;

/// The checks of one node's console.
pub(crate) struct OverviewChecks {
    host: Host,
    doctor: CachedCheck<ClusterDiagnosis>,
    backups: CachedCheck<BackupStatus>,
    traffic: CachedCheck<StoredTraffic>,
    /// A service reports only what a caller's token reaches. The newest caller is first.
    by_caller: Mutex<VecDeque<(Caller, ServiceChecks)>>,
}

/// The checks as one caller may see them.
pub(crate) struct CallerHealthChecks {
    shared: Arc<OverviewChecks>,
    caller: Caller,
    services: ServiceChecks,
}

impl OverviewChecks {
    pub(crate) fn new(host: Host) -> Arc<Self> {
        Arc::new(Self {
            host,
            doctor: CachedCheck::new(CHECK_INTERVAL, SLOW_CHECK_TIMEOUT),
            backups: CachedCheck::new(CHECK_INTERVAL, CHECK_TIMEOUT),
            traffic: CachedCheck::new(Duration::from_millis(stored_traffic::STEP_MS), SLOW_CHECK_TIMEOUT),
            by_caller: Mutex::default(),
        })
    }

    pub(crate) fn for_caller(self: &Arc<Self>, caller: &Caller) -> CallerHealthChecks {
        let mut by_caller = self.by_caller.lock();
        let known = by_caller.iter().find(|(known, _)| known == caller).map(|(_, checks)| checks.clone());
        let services = known.unwrap_or_else(|| {
            let checks: ServiceChecks =
                self.host.pages().iter().map(|_| CachedCheck::new(CHECK_INTERVAL, CHECK_TIMEOUT)).collect();
            by_caller.push_front((caller.clone(), checks.clone()));
            by_caller.truncate(CALLERS_MAX);
            checks
        });
        CallerHealthChecks { shared: self.clone(), caller: caller.clone(), services }
    }

    /// A check holds the node's host, so it must end when the node stops.
    fn refresh_check<T, F>(&self, check: &CachedCheck<T>, run: impl FnOnce(Host) -> F)
    where
        T: Send + Sync + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        check.refresh(|| {
            let (running, stopping) = (Box::pin(run(self.host.clone())), self.host.stopping());
            async move {
                tokio::select! {
                    result = running => result.map_err(|error| error.to_string()),
                    () = stopping => Err("this node is stopping".to_owned()),
                }
            }
        });
    }
}

impl CallerHealthChecks {
    /// Starts the checks that are due.
    pub(crate) fn refresh(&self) {
        let shared = &self.shared;
        shared.refresh_check(&shared.traffic, stored_traffic::fetch_traffic);
        if self.may_read_cluster() {
            shared.refresh_check(&shared.doctor, cluster::run_doctor);
            shared.refresh_check(&shared.backups, cluster::fetch_backups);
        }
        for (page, check) in shared.host.pages().iter().zip(self.services.iter()) {
            shared.refresh_check(check, |host| {
                let (page, caller) = (page.clone(), self.caller.clone());
                async move {
                    let account = host.memory().account("console reads", MemoryClass::Read);
                    count_scans(&account, page.problems(&host, caller)).await.0.map(ServiceProblems::new)
                }
            });
        }
    }

    /// Completes once every check has a result.
    pub(crate) async fn wait_for_results(&self) {
        for check in self.services.iter() {
            check.wait_for_result().await;
        }
        self.shared.traffic.wait_for_result().await;
        if self.may_read_cluster() {
            self.shared.doctor.wait_for_result().await;
            self.shared.backups.wait_for_result().await;
        }
    }

    pub(crate) fn report(&self) -> ProblemReport {
        let mut report = ProblemReport::default();
        if self.may_read_cluster() {
            report.add_diagnosis(self.shared.doctor.result());
            report.add_backups(self.shared.backups.result());
        }
        report.is_restricted = !self.may_read_cluster();
        for (page, check) in self.shared.host.pages().iter().zip(self.services.iter()) {
            report.is_restricted |= page.admit(&self.caller).is_err();
            report.add_service(page.title(), page.name(), check.result());
        }
        report.problems.sort_indirect_by_key(|problem| problem.tone);
        report
    }

    pub(crate) fn stored_traffic(&self) -> Option<CheckResult<StoredTraffic>> {
        self.shared.traffic.result()
    }

    /// The node runs these checks with its own credentials, so the routes behind them never see the caller.
    fn may_read_cluster(&self) -> bool {
        self.caller.may(Right::Read, PermissionTarget::Cluster).is_ok()
    }
}
