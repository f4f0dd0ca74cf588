//! `/v1/services/settings`: shows, sets and unsets the cluster-wide settings. The right `Admin` puts a change into the audit log.

use super::declared::DeclaredSettings;
use super::records::{NodeReport, SETTINGS_SPACE, UNSET, cluster_key, restored_key};
use super::state::ClusterSettingList;
use super::survey::Survey;
use crate::adapter::JsonBody;
use crate::host::Host;
use crate::routes::Routes;
use crate::settings::CustomSetting;
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::response::NoContent;
use client::Transaction;
use http_routes::Problem;
use proto::Right::{Admin, Read};
use proto::{Code, Error, FormatLevel};
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::timeout;

pub(super) const LIST_PATH: &str = "/v1/services/settings";

const TIMEOUT_MS_DEFAULT: u32 = 10_000;

/// The routes, below `/v1/services`.
pub(crate) fn setting_routes() -> Routes {
    Routes::new()
        .route("GET /settings", Read, list, "listSettings", "List the cluster-wide settings")
        .route("GET /settings/local", Read, local, "getNodeSettings", "Read this node's own values of them")
        .route("PUT /settings/{name}", Admin, set, "setSetting", "Set a value for the whole cluster")
        .route("DELETE /settings/{name}", Admin, unset, "unsetSetting", "Return to the nodes' longest value")
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewSettingValue {
    /// In the unit and range of the nodes' setting.
    value: u64,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SettingQuery {
    /// How long to wait for the cluster, in milliseconds; default 10000.
    timeout: Option<u32>,
}

impl SettingQuery {
    fn time_max(&self) -> Duration {
        Duration::from_millis(self.timeout.unwrap_or(TIMEOUT_MS_DEFAULT).into())
    }
}

async fn list(
    State(host): State<Host>,
    Query(query): Query<SettingQuery>,
) -> Result<Json<ClusterSettingList>, Problem> {
    let late = |_| Error::new(Code::Unavailable, "the cluster did not answer in time");
    let survey = timeout(query.time_max(), Survey::take(&host)).await.map_err(late)??;
    Ok(Json(ClusterSettingList { settings: survey.states(&host) }))
}

async fn local(State(host): State<Host>) -> Json<NodeReport> {
    Json(DeclaredSettings::of(&host).report())
}

async fn set(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(query): Query<SettingQuery>,
    JsonBody(NewSettingValue { value }): JsonBody<NewSettingValue>,
) -> Result<NoContent, Problem> {
    let mut setting = declaration(&host, &name)?;
    setting.value = value.to_string().into();
    setting.validate().map_err(Problem::bad_request)?;
    if !DeclaredSettings::of(&host).is_supported() {
        let why = format!(
            "cluster-wide settings need format {}: upgrade every node, then run `flotilla upgrade finish`",
            FormatLevel::CLUSTER_SETTINGS
        );
        return Err(Error::new(Code::Unavailable, why).into());
    }
    begin_change(&host, &name, &query)?.put(cluster_key(&name), value.to_string()).commit().await?;
    tracing::info!(setting = name, value, "an operator has set a cluster-wide setting");
    Ok(NoContent)
}

async fn unset(
    State(host): State<Host>,
    Path(name): Path<String>,
    Query(query): Query<SettingQuery>,
) -> Result<NoContent, Problem> {
    declaration(&host, &name)?;
    begin_change(&host, &name, &query)?.put(cluster_key(&name), UNSET).commit().await?;
    tracing::info!(setting = name, "an operator has unset a cluster-wide setting");
    Ok(NoContent)
}

/// The operator's decision replaces what a restore has brought.
fn begin_change(host: &Host, name: &str, query: &SettingQuery) -> Result<Transaction, client::Error> {
    let client = host.space().space(SETTINGS_SPACE).with_deadline(query.time_max())?;
    Ok(client.transaction().delete(restored_key(name)))
}

fn declaration(host: &Host, name: &str) -> Result<CustomSetting, Error> {
    let declared = DeclaredSettings::of(host).settings;
    declared.get(name).map(|setting| setting.declaration.clone()).ok_or_else(|| {
        let names = Vec::from_iter(declared.keys().map(String::as_str)).join(", ");
        Error::new(Code::NotFound, format!("no such cluster-wide setting; there are {names}"))
    })
}
