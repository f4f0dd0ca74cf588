//! The health of the checks that a session depends on. A session names a check by its id and node only.

use crate::rows::{AT_NODE, NODE, SERF_CHECK_ID, consul_node_name};
use crate::state::ConsulApiState;
use client::{Error, Transaction};
use common::btree::CollectBTree;
use serde_json::Value;
use service_registry_engine::{
    CheckId, CheckSubject, GuardedCheckSnapshot, HealthStatus, RegistryCache, RegistrySnapshot, SPACE,
};
use std::collections::BTreeSet;

/// The node of an instance, and one of its checks.
type CheckOnNode = (String, CheckId);

/// A check as a session names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionCheckRef {
    pub(crate) name: String,
    pub(crate) node: String,
}

/// The result of linearizable reads of a [`SessionCheckRef`].
pub(crate) struct SessionCheckStatus {
    /// `None` if the check exists in none of the places that were read.
    pub(crate) status: Option<HealthStatus>,
    states: Vec<GuardedCheckSnapshot>,
}

fn instance_checks(known: &RegistrySnapshot) -> Vec<CheckOnNode> {
    let mut checks = Vec::new();
    for program in &known.programs {
        let subject = CheckSubject::Program(&program.instance.service, &program.instance.instance);
        for name in program.checks.keys() {
            checks.push((consul_node_name(program).to_owned(), CheckId::new(subject, name)));
        }
    }
    checks
}

impl SessionCheckRef {
    /// The agent's own check passes for as long as the cluster exists.
    pub(crate) fn always_passes(&self) -> bool {
        self.name == SERF_CHECK_ID && self.node == NODE
    }

    /// The status in this node's catalogue, which may be stale.
    pub(crate) fn cached_status(&self, catalogue: &RegistryCache) -> Option<HealthStatus> {
        let known = catalogue.snapshot_by_check_name(&self.name);
        let own = known.machines.get(&self.node).and_then(|machine| machine.checks.get(&self.name));
        let mut programs = known.programs.iter().filter(|program| consul_node_name(program) == self.node);
        let found = own.or_else(|| programs.find_map(|program| program.checks.get(&self.name)));
        found.map(|checked| checked.finding.status)
    }

    /// The current status, for a new session; `None` if the check does not exist.
    pub(crate) async fn read_current_status(
        &self,
        state: &ConsulApiState,
    ) -> Result<Option<HealthStatus>, Error> {
        if self.always_passes() {
            return Ok(Some(HealthStatus::Passing));
        }
        state.await_cached(|catalogue| self.cached_status(catalogue)).await;
        Ok(self.locate_and_read_check(state, None, &mut None).await?.status)
    }

    /// Reads the check where the catalogue has it and at `last_seen`. Only if it is not there does this list all checks,
    /// into `listing`, which several calls may share.
    pub(crate) async fn locate_and_read_check(
        &self,
        state: &ConsulApiState,
        last_seen: Option<&CheckId>,
        listing: &mut Option<Vec<CheckOnNode>>,
    ) -> Result<SessionCheckStatus, Error> {
        let cached = instance_checks(&state.catalogue.snapshot_by_check_name(&self.name));
        let places = self.candidate_check_ids(&cached, last_seen);
        let reading = self.read_first_existing(state, places).await?;
        if reading.status.is_some() {
            return Ok(reading);
        }
        let listing = match listing {
            Some(listing) => listing,
            None => {
                let mut all = Vec::new();
                state.visit_instance_pages(&mut |page| all.extend(instance_checks(&page))).await?;
                listing.insert(all)
            }
        };
        self.read_first_existing(state, self.candidate_check_ids(listing, last_seen)).await
    }

    /// Where the check may be: at its node, which sorts first, or at an instance on that node.
    fn candidate_check_ids(&self, known: &[CheckOnNode], last_seen: Option<&CheckId>) -> BTreeSet<CheckId> {
        let ids = known
            .iter()
            .filter(|(node, id)| *node == self.node && id.name == self.name)
            .map(|(_, id)| id.clone())
            .chain([CheckId::new(CheckSubject::Machine(&self.node), &self.name)]);
        ids.chain(last_seen.filter(|id| id.service.is_some()).cloned()).collect_set()
    }

    async fn read_first_existing(
        &self,
        state: &ConsulApiState,
        places: BTreeSet<CheckId>,
    ) -> Result<SessionCheckStatus, Error> {
        let mut states = Vec::new();
        for id in places {
            let found = state.registry.read_check_state(&id).await?;
            let is_at_node = found.instance_fields().is_none_or(|fields| {
                fields.get(AT_NODE).and_then(Value::as_str).unwrap_or(NODE) == self.node
            });
            let status = found.current_result().filter(|_| is_at_node).map(|finding| finding.status);
            states.push(found);
            if status.is_some() {
                return Ok(SessionCheckStatus { status, states });
            }
        }
        Ok(SessionCheckStatus { status: None, states })
    }
}

impl SessionCheckStatus {
    /// Makes `transaction` conditional on what was read.
    pub(crate) fn add_conditions(&self, transaction: Transaction) -> Transaction {
        self.states
            .iter()
            .fold(transaction.space(SPACE), |transaction, state| state.add_preconditions(transaction))
    }
}

/// A session lasts while its checks exist and are not critical.
pub(crate) fn is_healthy(status: Option<HealthStatus>) -> bool {
    status.is_some_and(|status| status != HealthStatus::Critical)
}
