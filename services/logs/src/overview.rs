//! The routes that summarize the log: lines over time, hosts and programs, size, and what each sender has delivered.

use crate::filter::{LineFilter, filter_query};
use axum::Json;
use axum::extract::{Query, State};
use schemars::JsonSchema;
use serde::Deserialize;
use service_host::{Host, Problem};
use service_lines::{Histogram, LineSources, LineStore, LineUsage};
use service_segments::{ClusterSenders, cluster_senders};

const BUCKETS_DEFAULT: usize = 60;
const BUCKETS_MAX: usize = 1_000;

pub(crate) const LOCAL_SENDERS_PATH: &str = "/v1/logs/senders?local=true";

filter_query! {
    pub(crate) struct HistogramQuery {
        /// The most buckets: 1 to 1,000, default 60.
        buckets: Option<usize>,
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SourcesQuery {
    /// Leaves out most sources that have been silent since this age or time, such as `1h`.
    since: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SendersQuery {
    /// With `true`, only the counts of this node.
    #[serde(default)]
    local: bool,
}

pub(crate) async fn count_lines(
    State(host): State<Host>,
    Query(request): Query<HistogramQuery>,
) -> Result<Json<Histogram>, Problem> {
    let buckets = request.buckets.unwrap_or(BUCKETS_DEFAULT);
    if !(1..=BUCKETS_MAX).contains(&buckets) {
        return Err(Problem::bad_request(format!("buckets must be 1 to {BUCKETS_MAX}: {buckets}")));
    }
    let query = request.filter().resolve(&host).await?;
    Ok(Json(request.filter().store(&host).histogram(&query, buckets).await?))
}

pub(crate) async fn list_sources(
    State(host): State<Host>,
    Query(SourcesQuery { since }): Query<SourcesQuery>,
) -> Result<Json<LineSources>, Problem> {
    let query =
        LineFilter { since: since.unwrap_or_default(), ..LineFilter::default() }.resolve(&host).await?;
    Ok(Json(LineStore::of(&host).by_time().sources(query.from_ms).await?))
}

pub(crate) async fn show_usage(State(host): State<Host>) -> Result<Json<LineUsage>, Problem> {
    Ok(Json(LineStore::of(&host).usage().await?))
}

pub(crate) async fn list_senders(
    State(host): State<Host>,
    Query(SendersQuery { local }): Query<SendersQuery>,
) -> Result<Json<ClusterSenders>, Problem> {
    Ok(Json(match local {
        true => ClusterSenders { senders: LineStore::of(&host).senders().list(), silent_nodes: Vec::new() },
        false => cluster_senders(&host, LOCAL_SENDERS_PATH).await?,
    }))
}
