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
mod survey;

pub(crate) use data_kind::SettingsData;
pub(crate) use declared::DeclaredSettings;
pub use records::{SETTINGS_RETENTION, SETTINGS_SPACE};
pub use restore::SettingsRestorePlan;
pub(crate) use routes::setting_routes;
pub use state::{ClusterSettingList, ClusterSettingState, NodeSettingValue};

use crate::aligned_sleep::sleep_aligned;
use crate::host::Host;
use crate::settings::CustomSetting;
use client::Consistency;
use proto::Error;
use records::StoredSettings;
use service_recipes::to_json;
use std::time::Duration;
use survey::Survey;
use tokio::time::sleep;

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
