//! Settings that decide how much shared data is kept, and so belong to the cluster and not to the node that happens to delete.
//!
//! A service marks such a setting as [cluster-wide](CustomSetting::cluster_wide). An operator may store one value for the
//! cluster. Without one, the longest value of any member wins, and a member whose value is unknown keeps everything.
//!
//! Each node's values are stored as its **report**, so that they count while it is down, and are in backups. Nothing is stored
//! before there is data to expire: the first [`ClusterSettings::for_deletion`] asks all nodes. From then on each node keeps its
//! own report current.

mod data_kind;
mod declared;
mod records;
mod restore;
mod routes;
mod state;

pub(crate) use data_kind::SettingsData;
pub(crate) use declared::DeclaredSettings;
pub use records::{SETTINGS_RETENTION, SETTINGS_SPACE};
pub use restore::SettingsRestorePlan;
pub(crate) use routes::setting_routes;
pub use state::{ClusterSettingList, ClusterSettingState, NodeSettingValue};

use crate::aligned_sleep::sleep_aligned;
use crate::host::Host;
use crate::settings::CustomSetting;
use client::{Consistency, WritePrecondition};
use common::btree::CollectBTree;
use common::task::join_all;
use proto::{Error, IntoError, NodeId};
use records::{NodeReport, StoredSettings};
use service_recipes::{from_json, to_json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a member without a stored report gets to send one. `status` waits for this, too.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a node compares its report with its settings. Only a value that was fetched from its previous process is ever wrong.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

const REPORT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The values of the cluster-wide settings at one moment, as one service sees them.
#[derive(Debug)]
pub struct ClusterSettings {
    service: &'static str,
    states: Vec<ClusterSettingState>,
}

impl ClusterSettings {
    /// The values by which data may be deleted. Call it **after** reading the data that it judges, because a restore writes its
    /// retention first. It may write, so call it only if there is such data. While [`SETTINGS_RETENTION`] is paused,
    /// there are no limits.
    ///
    /// # Errors
    /// If the cluster does not answer.
    pub async fn for_deletion(host: &Host) -> Result<Self, Error> {
        let check = host.automation_pauses().begin_check(&SETTINGS_RETENTION);
        let survey = Survey::take(host).await?;
        // A cluster that is too full for this write needs its retention all the more.
        if let Err(error) = survey.store_changes(host).await {
            tracing::debug!(node = %host.node(), %error, "the nodes' settings were not stored");
        }
        let mut states = survey.states(host);
        let values = Vec::from_iter(states.iter().map(|state| state.value));
        if !check.for_rules(&values).may_act().await {
            states.iter_mut().for_each(|state| state.value = records::UNLIMITED);
        }
        Ok(Self { service: host.name(), states })
    }

    /// The values that the nearest replica knows, without regard to nodes that have not reported. They are cheap, may be
    /// outdated, and must never delete data.
    ///
    /// # Errors
    /// If no replica answers.
    pub async fn last_known(host: &Host) -> Result<Self, Error> {
        let stored = StoredSettings::read(host.client(), Consistency::Stale { lag_ms_max: None }).await?;
        let mut members = stored.reports.clone();
        members.retain(|_, report| !report.is_empty());
        members.insert(host.node(), DeclaredSettings::of(host).report());
        Ok(Self { service: host.name(), states: Survey { stored, members }.states(host) })
    }

    /// The value of one of the service's settings; `u64::MAX` for no limit.
    ///
    /// # Panics
    /// If the service does not declare it as cluster-wide.
    pub fn value(&self, setting: &CustomSetting) -> u64 {
        let name = declared::full_name(self.service, setting);
        let state = self.states.iter().find(|state| state.name == name);
        state::extent(state.unwrap_or_else(|| panic!("{name} is not declared as cluster-wide")).value)
    }
}

/// What is stored, and the report of each member, which is empty if its values are unknown.
struct Survey {
    stored: StoredSettings,
    members: BTreeMap<NodeId, NodeReport>,
}

impl Survey {
    async fn take(host: &Host) -> Result<Self, Error> {
        let stored = StoredSettings::read(host.client(), Consistency::Linearizable).await?;
        let nodes = host.nodes().await.map_err(IntoError::into_error)?;
        let report_of = async |node: client::TopologyNode| {
            let report = match stored.reports.get(&node.id) {
                _ if node.id == host.node() => DeclaredSettings::of(host).report(),
                Some(report) if !report.is_empty() => report.clone(),
                _ => ask(host, &node.http).await.unwrap_or_default(),
            };
            (node.id, report)
        };
        let members = join_all(nodes.into_iter().map(report_of)).await.collect_map();
        Ok(Self { stored, members })
    }

    fn states(&self, host: &Host) -> Vec<ClusterSettingState> {
        let declared = DeclaredSettings::of(host);
        let state = |(name, own): (&String, &declared::DeclaredSetting)| {
            let (mut cluster, mut restored) =
                (self.stored.cluster_value(name), self.stored.restored_value(name));
            if !declared.is_supported() {
                // A node of an earlier release lets any writer into the space, so a value there may only prolong.
                restored = state::longest(restored.into_iter().chain(cluster.take()));
            }
            ClusterSettingState::decide(name, own.default, cluster, restored, &self.members)
        };
        declared.settings.iter().map(state).collect()
    }

    /// Stores new reports, and deletes those of removed nodes and the restored values that no longer prolong anything. Creates
    /// the keys of the cluster's values while there is room.
    async fn store_changes(&self, host: &Host) -> Result<(), client::Error> {
        let (stored, client) = (&self.stored, host.space().space(SETTINGS_SPACE));
        let if_unchanged = |key: &str| client.transaction().when(key, stored.unchanged(key));
        for (id, report) in self.members.iter().filter(|(id, report)| stored.reports.get(id) != Some(report))
        {
            let key = records::report_key(*id);
            if_unchanged(&key).put(&key, to_json(report)).commit().await?;
        }
        let removed = stored.reports.keys().filter(|id| !self.members.contains_key(id));
        let mut needless = Vec::from_iter(removed.map(|id| records::report_key(*id)));
        let matched = |it: &ClusterSettingState| it.restored_value.is_some() && !it.is_prolonged_by_restore();
        needless
            .extend(self.states(host).into_iter().filter(matched).map(|it| records::restored_key(&it.name)));
        for key in needless {
            if_unchanged(&key).delete(&key).commit().await?;
        }
        let declared = DeclaredSettings::of(host).settings;
        let mut missing = Vec::from_iter(declared.keys().map(|name| records::cluster_key(name)));
        missing.retain(|key| stored.unchanged(key) == WritePrecondition::Absent);
        if !missing.is_empty() {
            let mut transaction = client.transaction();
            for key in &missing {
                transaction = transaction.when(key, WritePrecondition::Absent).put(key, records::UNSET);
            }
            transaction.commit().await?;
        }
        Ok(())
    }
}

/// `None` if the node is down, or runs a release without the route.
async fn ask(host: &Host, address: &str) -> Option<NodeReport> {
    from_json(&timeout(ASK_TIMEOUT, host.look(address, routes::LOCAL_PATH)).await.ok()?.ok()?)
}

/// Keeps this node's report current, once the cluster stores reports.
pub(crate) async fn keep_report_current(host: Host) {
    let report = DeclaredSettings::of(&host).report();
    if report.is_empty() {
        return;
    }
    let (client, key) = (host.client().space(SETTINGS_SPACE), records::report_key(host.node()));
    let report = to_json(&report);
    let update = async || {
        if client.get(&key).await?.is_none_or(|stored| stored.bytes != report) {
            // Unlike a put, a transaction passes a node that refuses new data.
            client.transaction().put(&key, &report).commit().await?;
        }
        Ok(())
    };
    loop {
        match service_recipes::missing_space_as_empty(update().await) {
            Ok(()) => sleep_aligned(REPORT_INTERVAL).await,
            Err(error) => {
                tracing::debug!(node = %host.node(), %error, "the report of this node's settings is retried");
                sleep(REPORT_RETRY_DELAY).await;
            }
        }
    }
}
