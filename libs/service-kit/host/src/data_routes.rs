//! `/v1/services/data`: the state of all kinds of stored data, for `flotilla status`, `doctor` and `damage`.

use crate::adapter::JsonBody;
use crate::host::Host;
use crate::routes::Routes;
use crate::stored_data::damage::DamagePage;
use crate::stored_data::{DataReport, StoredData};
use access::Caller;
use axum::extract::{Query, State};
use axum::{Extension, Json};
use http_routes::Problem;
use proto::Right::{Admin, Read};
use proto::{Code, Error};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const TIMEOUT_MS_DEFAULT: u32 = 10_000;

/// As long as `flotilla status` waits by default.
const REPORT_TIMEOUT_MS_DEFAULT: u32 = 2_000;

/// The most items that one request gives up.
const GIVE_UP_ITEMS_MAX: usize = 100;

/// The routes, below `/v1/services`.
pub(crate) fn data_routes(data: &Arc<StoredData>) -> Routes {
    Routes::new()
        .route("GET /data", Read, report, "getStoredData", "List the kinds of stored data and their findings")
        .route(
            "GET /data/damage",
            Read,
            list_damage,
            "listDamage",
            "List the data that has lost chunks or values",
        )
        .extend_route_doc(|doc| doc.with_details("It shows names, so it needs the role `backup` or `admin`."))
        .route(
            "POST /data/damage/give-up",
            Admin,
            give_up,
            "giveUpDamage",
            "Delete data that has lost chunks or values",
        )
        .extend_route_doc(|doc| {
            doc.with_details("It fails while a node that may have a copy does not answer.")
        })
        .with_handler_extension(data)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TimeoutQuery {
    /// How long to wait for the cluster, in milliseconds; default 10000.
    timeout: Option<u32>,
}

/// The result of `work`, or else an error that says what to do.
async fn within<T>(
    timeout_ms: Option<u32>,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<Json<T>, Problem> {
    let time_max = Duration::from_millis(timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT).into());
    let late =
        |_| Err(Error::new(Code::Timeout, "the cluster did not answer in time: it is safe to ask again"));
    Ok(Json(timeout(time_max, work).await.unwrap_or_else(late)?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReportQuery {
    /// How long the caller waits, in milliseconds; default 2000. A kind that takes over three quarters of it is reported as not known.
    timeout: Option<u32>,
}

async fn report(
    State(host): State<Host>,
    Extension(data): Extension<Arc<StoredData>>,
    Query(query): Query<ReportQuery>,
) -> Json<DataReport> {
    let time_max = Duration::from_millis(query.timeout.unwrap_or(REPORT_TIMEOUT_MS_DEFAULT).into());
    Json(data.report(&host, time_max * 3 / 4).await)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DamageQuery {
    /// The `cursor` of the previous page.
    after: Option<String>,
    /// How long to wait for the cluster, in milliseconds; default 10000.
    timeout: Option<u32>,
}

async fn list_damage(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Extension(data): Extension<Arc<StoredData>>,
    Query(query): Query<DamageQuery>,
) -> Result<Json<DamagePage>, Problem> {
    caller.check_may_back_up()?;
    within(query.timeout, data.list_damage(&host, query.after.as_deref())).await
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DamagedItemIds {
    /// The ids of damaged items. The response has those that were still damaged, and are gone.
    #[schemars(length(max = GIVE_UP_ITEMS_MAX))]
    ids: Vec<String>,
}

async fn give_up(
    State(host): State<Host>,
    Extension(data): Extension<Arc<StoredData>>,
    Query(query): Query<TimeoutQuery>,
    JsonBody(DamagedItemIds { ids }): JsonBody<DamagedItemIds>,
) -> Result<Json<DamagedItemIds>, Problem> {
    if ids.len() > GIVE_UP_ITEMS_MAX {
        return Err(Problem::bad_request(format!(
            "ids has at most {GIVE_UP_ITEMS_MAX} items, not {}",
            ids.len()
        )));
    }
    within(query.timeout, async { Ok(DamagedItemIds { ids: data.give_up(&host, ids).await? }) }).await
}
