//! The routes below `/v1/web`.
//!
//! `flotilla web` changes sites by writing the keys of the space `web`. A route that changes one demands the same permission.

use crate::error::into_problem;
use crate::public_folders::{FolderAuthorizer, allow_folder};
use crate::publish::SitePublisher;
use crate::reports::{PublishReport, RollbackReport, SiteSummary};
use crate::sites::{SITE_KEYS, SiteCache};
use crate::traffic::NodeTraffic;
use crate::{page, upload};
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::response::NoContent;
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::Deserialize;
use service_host::Right::{Read, Write};
use service_host::{BodyContentDoc, BudgetHolder, Caller, Host, MemoryClass, Problem, RouteDoc, Routes};
use std::sync::Arc;

#[derive(Deserialize, JsonSchema)]
struct SitePath {
    /// The host's name, or `*` for every host without a site of its own.
    host: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct RollbackQuery {
    /// The version to restore; by default the latest one with other content.
    version: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TrafficQuery {
    /// Reports only this site, with its missing paths.
    host: Option<String>,
}

pub(crate) fn routes(sites: &Arc<SiteCache>) -> Routes {
    let publish_doc = RouteDoc::new("publishSite", "Publish a site atomically")
        .with_details(r#"For each file, the body has a line such as `{"path":"/index.html","size":5}` and then its bytes."#)
        .with_path_type::<SitePath>()
        .with_required_body(BodyContentDoc::BYTES)
        .with_json_response::<PublishReport>(200, "The host shows these files.");
    Routes::new()
        .route("GET /traffic", Read, get_traffic, "getTraffic", "Count this node's requests by site")
        .with_handler_extension(sites)
        .route("GET /", Read, list_sites, "listSites", "List the published sites")
        .route("POST /folders", Write, allow_folder, "allowFolder", "Allow sites to show a folder of files")
        .put("/sites/{host}", Write, publish)
        .extend_route_doc(|_| publish_doc)
        .long_running()
        .route("DELETE /sites/{host}", Write, delete, "deleteSite", "Delete a host's site")
        .route("POST /sites/{host}/rollback", Write, roll_back, "rollBackSite", "Restore an earlier version")
        .route("GET /publish.js", Read, page::script, "getScript", "The script of the console's page")
        .with_response_doc(BodyContentDoc::text("text/javascript"))
}

async fn list_sites(State(host): State<Host>) -> Result<Json<Vec<SiteSummary>>, Problem> {
    Ok(Json(SitePublisher::new(host.space()).list_sites().await?))
}

async fn get_traffic(
    Extension(sites): Extension<Arc<SiteCache>>,
    Query(query): Query<TrafficQuery>,
) -> Json<NodeTraffic> {
    Json(sites.traffic(query.host.as_deref()))
}

async fn publish(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Extension(holder): Extension<BudgetHolder>,
    Path(site): Path<SitePath>,
    body: Body,
) -> Result<Json<PublishReport>, Problem> {
    caller.may(Write, SITE_KEYS)?;
    let memory = host.memory().account("web uploads", MemoryClass::Write).with_holder(&holder);
    upload::publish(&SitePublisher::new(host.space()), &site.host, body, &memory)
        .await
        .map(Json)
        .map_err(into_problem)
}

async fn roll_back(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(site): Path<SitePath>,
    Query(query): Query<RollbackQuery>,
) -> Result<Json<RollbackReport>, Problem> {
    caller.may(Write, SITE_KEYS)?;
    let (publisher, authorizer) = (SitePublisher::new(host.space()), FolderAuthorizer::Local(&host, &caller));
    publisher.roll_back(&site.host, query.version, authorizer).await.map(Json).map_err(into_problem)
}

async fn delete(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(site): Path<SitePath>,
) -> Result<NoContent, Problem> {
    caller.may(Write, SITE_KEYS)?;
    SitePublisher::new(host.space()).delete_site(&site.host).await.map_err(into_problem)?;
    Ok(NoContent)
}
