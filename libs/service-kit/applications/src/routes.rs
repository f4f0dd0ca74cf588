//! `/v1/services/applications` and `/v1/services/addresses`.

use crate::addresses::{EndpointKind, ServiceAddress, api_address, local_address, survey_addresses};
use crate::application::Application;
use crate::directory::list_applications;
use crate::settings::ApplicationSettings;
use axum::extract::{Path, State};
use axum::{Extension, Json};
use proto::{Code, Error};
use service_host::Right::Read;
use service_host::{Caller, Host, PermissionTarget, Problem, Routes};
use std::sync::Arc;

/// The routes below `/v1/services` of a node that runs `services`.
pub fn routes(services: Arc<[Host]>) -> Routes {
    Routes::new()
        .route(
            "GET /addresses",
            Read,
            list_addresses,
            "listAddresses",
            "List this node's addresses for applications",
        )
        .with_handler_extension(&services)
        .route("GET /applications", Read, list, "listApplications", "List the applications")
        .route("GET /applications/{name}", Read, show, "getApplication", "Read an application's settings")
        .open()
        .extend_route_doc(|doc| {
            doc.with_details("For the application's own token, and those that may read the cluster.")
        })
}

async fn list_addresses(
    State(host): State<Host>,
    Extension(services): Extension<Arc<[Host]>>,
) -> Result<Json<Vec<ServiceAddress>>, Problem> {
    let node = host.listed().await?.ok_or_else(|| unavailable("this node has not joined the cluster yet"))?;
    let mut addresses = vec![api_address(EndpointKind::Http, &host, &node.http)];
    addresses.extend(services.iter().filter_map(|service| local_address(service, &node.http)));
    Ok(Json(addresses))
}

async fn list(State(host): State<Host>) -> Result<Json<Vec<Application>>, Problem> {
    Ok(Json(list_applications(host.client()).await?))
}

async fn show(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Json<ApplicationSettings>, Problem> {
    let is_own = matches!(caller, Caller::Holder(_)) && caller.name() == name;
    if !is_own {
        caller.may(Read, PermissionTarget::Cluster)?;
    }
    let application = list_applications(host.client()).await?.into_iter().find(|record| record.name == name);
    let mut application =
        application.ok_or_else(|| Problem::not_found(format!("there is no application {name}")))?;
    // An edit of the scopes may have moved the token, which can select no other database.
    if is_own && let Some(database) = caller.redis_database() {
        application.redis_database = u16::try_from(database).ok();
    }
    // The key has the rights and the lifetime of the secret that the caller has just shown.
    let keys = if is_own { host.authenticator().s3_keys(&application.access_key_id())? } else { Vec::new() };
    let s3_secret_key =
        keys.into_iter().find(|(owner, _)| *owner == caller).map(|(_, key)| key.secret_access_key);
    let (addresses, silent_nodes) = survey_addresses(&host).await?;
    if addresses.is_empty() {
        return Err(unavailable("no node has reported its addresses"));
    }
    if is_own && s3_secret_key.is_none() && addresses.iter().any(|at| at.kind == EndpointKind::S3) {
        let advice = format!("after a restore without the recovery key, run `flotilla app rotate {name}`");
        return Err(unavailable(&format!("this node does not know the application's S3 key: {advice}")));
    }
    Ok(Json(ApplicationSettings { application, addresses, silent_nodes, s3_secret_key }))
}

fn unavailable(why: &str) -> Problem {
    Error::new(Code::Unavailable, why).into()
}
