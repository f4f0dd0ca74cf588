//! The console's routes and the permissions they require.

use crate::assets;
use crate::context::{ConsoleContext, LiveView};
use crate::form::FormFields;
use crate::layout::PageLayout;
use crate::live;
use crate::log_collector;
use crate::pages::key::{self, KeyPageResponse};
use crate::pages::{keys, locks, log};
use crate::sign_in;
use axum::extract::{Path, Query};
use axum::http::header::{ACCEPT, CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use maud::html;
use proto::{DEFAULT_SPACE, NodeId};
use service_host::Right::{Admin, Read, Write};
use service_host::{
    Action, BodyContentDoc, Caller, ConsolePageRequest, Problem, Routes, SIGN_IN, relative_url,
};

/// The route for actions on a node of `flotilla dev`.
const PLAY: &str = "/console/play";

/// The node actions by their form value.
const ACTIONS: [(&str, Action); 6] = [
    ("stop", Action::Stop),
    ("start", Action::Start),
    ("pause", Action::Pause),
    ("resume", Action::Resume),
    ("cut-off", Action::CutOff),
    ("rejoin", Action::Rejoin),
];

/// The routes for browsers.
pub(crate) fn page_routes(desk: &ConsoleContext) -> Routes {
    let view = |title: &'static str| {
        move |desk: Extension<ConsoleContext>, uri: Uri| show_live_page(desk, title, uri)
    };
    Routes::new()
        .route("GET /", Read, view("Overview"), "getOverview", "The cluster's nodes, groups and traffic")
        .route("GET /shards", Read, view("Shards"), "getShards", "The shards and their moves")
        .route("GET /log", Read, view("Node log"), "getLog", "The log lines of all nodes")
        .route("GET /held", Read, show_locks, "getHeld", "Locks, leases and watches")
        .route("GET /keys", Read, list_keys, "getKeys", "A list of keys")
        .count_scans("console reads")
        .route("GET /keys/key", Read, show_key, "getKey", "One key and its value")
        .route("POST /keys/key", Write, change_key, "changeKey", "The form that writes or deletes a key")
        .route("GET /keys/value", Read, download_value, "downloadValue", "A value as a file")
        .with_response_doc(BodyContentDoc::BYTES)
        .route("GET /{page}", Read, show_service_page, "getServicePage", "A service's page")
        .route(
            "GET /{page}/{*rest}",
            Read,
            show_service_page,
            "getServiceSubpage",
            "A page below a service's",
        )
        .route(
            "GET /console/live",
            Read,
            live::stream_page_events,
            "watchPage",
            "Stream the updates of an open page",
        )
        .count_stream_frames()
        .route(
            &format!("POST {PLAY}"),
            Admin,
            run_playground_action,
            "play",
            "Stop, pause or isolate a node of flotilla dev",
        )
        .route("GET /console/{asset}", Read, serve_asset, "getAsset", "A script, style, font or icon")
        .with_response_doc(BodyContentDoc::BYTES)
        .open()
        .route(&format!("GET {SIGN_IN}"), Read, show_sign_in, "getSignIn", "The form that asks for a token")
        .open()
        .route(&format!("POST {SIGN_IN}"), Read, sign_in::sign_in, "signIn", "Store a token in a cookie")
        .open()
        .route("POST /sign-out", Read, sign_in::sign_out, "signOut", "Delete the token's cookie")
        .open()
        .with_handler_extension(desk)
}

/// The query of `GET /v1/console/log`.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct LogEndpointParams {
    /// Skips the lines up to this number.
    #[serde(default)]
    after: u64,
}

/// The routes that other nodes' consoles call, below `/v1/console`.
pub(crate) fn api_routes(desk: &ConsoleContext) -> Routes {
    let log = desk.host.log();
    let lines = async move |Query(LogEndpointParams { after }): Query<LogEndpointParams>| {
        Json(log_collector::log_lines_after(&log, after))
    };
    Routes::new().route("GET /log", Read, lines, "listLogLines", "Read this node's latest log lines")
}

async fn show_sign_in(uri: Uri) -> Response {
    sign_in::sign_in_form(query_fields(&uri).field_text("to"), None)
}

async fn serve_asset(Path(name): Path<String>) -> Response {
    assets::asset_response(&name)
        .unwrap_or_else(|| Problem::not_found("no such part of the console").into_response())
}

/// Serves a live-updating page.
async fn show_live_page(desk: Extension<ConsoleContext>, title: &'static str, uri: Uri) -> Response {
    let (address, fields) = (uri.to_string(), query_fields(&uri));
    let view = LiveView::from_url(&address);
    let scene = desk.cluster_snapshot().await;
    let (still, entries) = match &view {
        LiveView::Log(_) => {
            let entries = desk.logs.subscribe().await.borrow().clone();
            (log::render_filter_form(&fields), entries.unwrap_or_default())
        }
        _ => Default::default(),
    };
    let live = desk.render_live_view(&view, &scene, &entries);
    desk.page_layout(&scene, title, &address, &fields).render_response(StatusCode::OK, &still, &live)
}

async fn show_locks(desk: Extension<ConsoleContext>, uri: Uri) -> Response {
    let (scene, fields) = (desk.cluster_snapshot().await, query_fields(&uri));
    let page = locks::render_page(desk.host.client(), &scene.fleet).await;
    desk.page_layout(&scene, "Held", &uri.to_string(), &fields).render_response(
        StatusCode::OK,
        &page,
        &html! {},
    )
}

async fn list_keys(desk: Extension<ConsoleContext>, uri: Uri) -> Response {
    let fields = query_fields(&uri);
    let scene = desk.cluster_snapshot().await;
    let page = keys::render_page(&desk.space_client(&fields), &desk.space_names(&scene).await, &fields).await;
    desk.page_layout(&scene, "Keys", &uri.to_string(), &fields).render_response(
        StatusCode::OK,
        &page,
        &html! {},
    )
}

async fn show_key(desk: Extension<ConsoleContext>, uri: Uri) -> Response {
    let (scene, fields) = (desk.cluster_snapshot().await, query_fields(&uri));
    let answer = key::show_key(&desk.space_client(&fields), &scene.fleet, &fields).await;
    key_page_response(answer, &uri, &desk.page_layout(&scene, "Key", &uri.to_string(), &fields))
}

/// The console writes with its node's client, so the host checks and audits the write for `caller`.
async fn change_key(
    desk: Extension<ConsoleContext>,
    uri: Uri,
    Extension(caller): Extension<Caller>,
    sent: Bytes,
) -> Response {
    let (scene, fields, sent) = (desk.cluster_snapshot().await, query_fields(&uri), FormFields::parse(sent));
    let verb = if sent.field_text("do") == "delete" { "delete" } else { "put" };
    let space = Some(fields.field_text("space")).filter(|space| !space.is_empty()).unwrap_or(DEFAULT_SPACE);
    let (target, client) =
        ((verb, space, fields.field_bytes("key").unwrap_or_default()), desk.space_client(&fields));
    let change = key::save_or_delete_key(&client, &scene.fleet, &fields, &sent);
    let answer = desk.host.write_for(&caller, target, change, KeyPageResponse::audit_status).await;
    let answer = answer.unwrap_or_else(|refusal| key::forbidden_page(&refusal.message));
    key_page_response(answer, &uri, &desk.page_layout(&scene, "Key", &uri.to_string(), &fields))
}

fn key_page_response(answer: KeyPageResponse, uri: &Uri, frame: &PageLayout) -> Response {
    match answer {
        KeyPageResponse::Page(status, page) => frame.render_response(status, &page, &html! {}),
        KeyPageResponse::Redirect(address) => {
            Redirect::to(&relative_url(uri.path(), &address)).into_response()
        }
    }
}

/// Serves a value as an attachment, so that the browser never renders it.
async fn download_value(desk: Extension<ConsoleContext>, uri: Uri) -> Result<Response, Problem> {
    let fields = query_fields(&uri);
    let value = desk.space_client(&fields).get(fields.field_bytes("key").unwrap_or_default()).await?;
    let value = value.ok_or_else(|| Problem::not_found("key does not exist"))?;
    let headers =
        [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, "attachment; filename=\"value\"")];
    Ok((headers, value.bytes).into_response())
}

/// Whether the request accepts HTML.
fn accepts_html(headers: &HeaderMap) -> bool {
    let kinds = headers.get(ACCEPT).and_then(|kinds| kinds.to_str().ok());
    kinds.is_some_and(|kinds| kinds.contains("text/html"))
}

/// The page of another service, in the console's frame and below its title.
async fn show_service_page(
    desk: Extension<ConsoleContext>,
    uri: Uri,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (name, path) = uri.path()[1..].split_once('/').unwrap_or((&uri.path()[1..], ""));
    let pages = desk.host.pages();
    let page = pages.iter().find(|page| page.name() == name);
    let fields = query_fields(&uri);
    let Some(page) = page else {
        return if accepts_html(&headers) {
            Ok(not_found_page(&desk, &uri).await)
        } else {
            Err(Problem::unknown_path())
        };
    };
    page.admit(&caller)?;
    let request = ConsolePageRequest { caller, path: path.to_owned(), query: fields.text_pairs().collect() };
    let (scene, content) = tokio::join!(desk.cluster_snapshot(), page.render(&desk.host, request));
    let (status, content) = match content {
        Ok(content) => {
            (StatusCode::OK, html! { section.opening { h1 { (page.title()) } } section { (content) } })
        }
        Err(error) => {
            tracing::warn!(service = name, %error, "page could not be shown");
            let page = html! { section.opening { h1 { (page.title()) } p.below role="alert" { (error.to_string()) } } };
            (StatusCode::INTERNAL_SERVER_ERROR, page)
        }
    };
    Ok(desk.page_layout(&scene, page.title(), &uri.to_string(), &fields).render_response(
        status,
        &content,
        &html! {},
    ))
}

async fn not_found_page(desk: &ConsoleContext, uri: &Uri) -> Response {
    let nothing = html! {
        section.opening {
            h1 { "No such page" }
            p.below { "Nothing is served at " code { (uri.path()) } "." }
            p.next { a.button href="/" { "Overview" } }
        }
    };
    let scene = desk.cluster_snapshot().await;
    let frame = desk.page_layout(&scene, "No such page", &uri.to_string(), &FormFields::default());
    frame.render_response(StatusCode::NOT_FOUND, &nothing, &html! {})
}

/// Executes an action on a node of `flotilla dev`.
async fn run_playground_action(
    desk: Extension<ConsoleContext>,
    headers: HeaderMap,
    sent: Bytes,
) -> Result<Response, Problem> {
    let playground =
        desk.host.playground().ok_or_else(|| Problem::not_found("this cluster is not a playground"))?;
    let sent = FormFields::parse(sent);
    let node =
        sent.field_number("node").map(NodeId).ok_or_else(|| Problem::bad_request("no node was specified"))?;
    let (_, action) = ACTIONS
        .into_iter()
        .find(|(name, _)| *name == sent.field_text("do"))
        .ok_or_else(|| Problem::bad_request("no action was specified"))?;
    let is_script = headers.get(ACCEPT).is_some_and(|kinds| kinds == "application/json");
    let is_going = node == desk.host.node() && matches!(action, Action::Stop | Action::Pause);
    // Resolve this first: the node has little time to respond after the action.
    let next = if is_going && !is_script { desk.failover_url().await } else { None };
    if node == desk.host.node() && action == Action::Stop {
        // The node stops only after its last response, and this request is still open.
        tokio::spawn(async move {
            if let Err(why) = playground.act(node, action).await {
                tracing::warn!(%node, why, "node was not stopped");
            }
        });
    } else {
        playground.act(node, action).await.map_err(|why| Problem::new(StatusCode::CONFLICT, why))?;
    }
    if is_script {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    if next.is_none() {
        desk.wait_for_refresh().await;
    }
    Ok(Redirect::to(&relative_url(PLAY, next.as_deref().unwrap_or("/"))).into_response())
}

fn query_fields(uri: &Uri) -> FormFields {
    FormFields::parse(uri.query().unwrap_or_default())
}
