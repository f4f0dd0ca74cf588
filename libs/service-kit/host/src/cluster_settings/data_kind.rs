//! The cluster-wide settings in the lifecycle of stored data: their space stays, and `doctor` tells where they keep more than an
//! operator may expect.

use super::records::{ROOT, SETTINGS_RETENTION, SETTINGS_SPACE};
use super::state::{ClusterSettingState, format_nodes};
use super::survey::Survey;
use crate::automation::Automation;
use crate::data_kind::{DataFinding, DataKind, DataSpace};
use crate::host::Host;
use crate::lost_shards::CentralKey;
use common::btree::CollectBTree;
use futures_util::future::BoxFuture;
use proto::Error;

pub(crate) struct SettingsData;

impl DataKind for SettingsData {
    fn name(&self) -> &'static str {
        "settings"
    }

    fn spaces(&self) -> Vec<DataSpace> {
        let why = "it says how long data is kept; `flotilla setting unset NAME` removes a value";
        vec![DataSpace::new(SETTINGS_SPACE).required(why)]
    }

    fn automations(&self) -> Vec<Automation> {
        vec![SETTINGS_RETENTION]
    }

    fn central_keys(&self) -> Vec<CentralKey> {
        vec![CentralKey::new(
            SETTINGS_SPACE,
            ROOT,
            "the values of `flotilla setting set`, without which the nodes' own retention applies",
        )]
    }

    fn findings<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Result<Vec<DataFinding>, Error>> {
        Box::pin(async move {
            let survey = Survey::take(host).await?;
            let states = survey.states(host);
            // Without reports there has been no data to expire.
            let unknown = unknown_nodes(&states).filter(|_| !survey.stored.reports.is_empty());
            Ok(states
                .iter()
                .filter_map(differing_nodes)
                .chain(unknown)
                .chain(restored_values(&states))
                .collect())
        })
    }
}

fn differing_nodes(state: &ClusterSettingState) -> Option<DataFinding> {
    let is_alike = state.nodes.windows(2).all(|pair| pair[0].value == pair[1].value);
    let (name, value) = (&state.name, ClusterSettingState::format_value(state.value));
    (state.cluster_value.is_none() && !is_alike).then(|| {
        DataFinding::warning(
            format!("the nodes differ in {name}: {}; the longest wins: {value}", state.describe_nodes()),
            format!("Give every node the same value, or run `flotilla setting set {name} VALUE`."),
        )
    })
}

fn unknown_nodes(states: &[ClusterSettingState]) -> Option<DataFinding> {
    let suspended = states.iter().filter(|it| it.cluster_value.is_none() && !it.unknown_nodes.is_empty());
    let nodes = suspended.clone().flat_map(|state| state.unknown_nodes.iter().copied()).collect_set();
    let names = Vec::from_iter(suspended.map(|state| state.name.as_str())).join(", ");
    (!nodes.is_empty()).then(|| {
        let nodes = format_nodes(nodes.into_iter());
        DataFinding::warning(
            format!("the retention settings of {nodes} are unknown, so these count as unlimited: {names}"),
            format!("Start, upgrade or remove {nodes}, or run `flotilla setting set NAME VALUE`."),
        )
    })
}

fn restored_values(states: &[ClusterSettingState]) -> Option<DataFinding> {
    // The value of a service that no node runs overrides nobody's choice. It stays, for when the service is enabled.
    let is_chosen = |state: &&ClusterSettingState| state.cluster_value.is_some() || !state.nodes.is_empty();
    let prolonged = states.iter().filter(is_chosen).filter(|state| state.is_prolonged_by_restore());
    let values = Vec::from_iter(prolonged.clone().filter_map(|state| {
        Some(format!("{} is {}", state.name, ClusterSettingState::format_value(state.restored_value?)))
    }));
    let names = Vec::from_iter(prolonged.map(|state| state.name.as_str())).join(" ");
    (!values.is_empty()).then(|| {
        DataFinding::warning(
            format!("a restored backup prolongs this cluster's retention: {}", values.join(", ")),
            format!(
                "Choose each value with `flotilla setting set NAME VALUE`, or let the nodes' values delete what is \
                 older with `flotilla setting unset {names}`."
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::NodeId;

    /// A restored retention is reported only once a node runs its service.
    #[test]
    fn a_disabled_service_gets_no_warning() {
        for (own, warns) in [(None, false), (Some(7), true)] {
            let members = [(NodeId(1), [("days".to_owned(), own)].into())].into();
            let state = ClusterSettingState::decide("days", 30, None, Some(30), &members);
            assert_eq!(restored_values(&[state]).is_some(), warns);
        }
    }
}
