//! The console's routes and the permissions they require.

use crate::assets;
use crate::desk::{Desk, View};
use crate::fields::Fields;
use crate::frame::Frame;
use crate::live;
use crate::logbook;
use crate::pages::key::{self, Answer};
use crate::pages::{held, keys, log};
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
use service_host::{Action, BodyContent, Caller, PageRequest, Problem, Routes, SIGN_IN, relative_url};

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
pub(crate) fn pages(desk: &Desk) -> Routes {
    let view = |title: &'static str| move |desk: Extension<Desk>, uri: Uri| watch(desk, title, uri);
    Routes::new()
        .route("GET /", Read, view("Overview"), "getOverview", "The cluster's nodes, groups and traffic")
        .route("GET /shards", Read, view("Shards"), "getShards", "The shards and their moves")
        .route("GET /log", Read, view("Log"), "getLog", "The log lines of all nodes")
        .route("GET /held", Read, show_held, "getHeld", "Locks, leases and watches")
        .route("GET /keys", Read, list_keys, "getKeys", "A list of keys")
        .route("GET /keys/key", Read, show_key, "getKey", "One key and its value")
        .route("POST /keys/key", Write, change_key, "changeKey", "The form that writes or deletes a key")
        .route("GET /keys/value", Read, download, "downloadValue", "A value as a file")
        .returns(BodyContent::BYTES)
        .route("GET /{page}", Read, show_service, "getServicePage", "A service's page")
        .route("GET /{page}/{*rest}", Read, show_service, "getServiceSubpage", "A page below a service's")
        .route("GET /console/live", Read, live::events, "watchPage", "Stream the updates of an open page")
        .route(&format!("POST {PLAY}"), Admin, play, "play", "Stop, pause or isolate a node of flotilla dev")
        .route("GET /console/{asset}", Read, asset, "getAsset", "A script, style, font or icon")
        .returns(BodyContent::BYTES)
        .open()
        .route(&format!("GET {SIGN_IN}"), Read, ask_token, "getSignIn", "The form that asks for a token")
        .open()
        .route(&format!("POST {SIGN_IN}"), Read, sign_in::sign_in, "signIn", "Store a token in a cookie")
        .open()
        .route("POST /sign-out", Read, sign_in::sign_out, "signOut", "Delete the token's cookie")
        .open()
        .extension(desk)
}

/// The query of `GET /v1/console/log`.
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct LogQuery {
    /// Skips the lines up to this number.
    #[serde(default)]
    after: u64,
}

/// The routes that other nodes' consoles call, below `/v1/console`.
pub(crate) fn routes(desk: &Desk) -> Routes {
    let log = desk.host.log();
    let lines = async move |Query(LogQuery { after }): Query<LogQuery>| Json(logbook::tell(&log, after));
    Routes::new().route("GET /log", Read, lines, "listLogLines", "Read this node's latest log lines")
}

async fn ask_token(uri: Uri) -> Response {
    sign_in::form(fields(&uri).text("to"), None)
}

async fn asset(Path(name): Path<String>) -> Response {
    assets::answer(&name).unwrap_or_else(|| Problem::not_found("no such part of the console").into_response())
}

/// Serves a live-updating page.
async fn watch(desk: Extension<Desk>, title: &'static str, uri: Uri) -> Response {
    let (address, fields) = (uri.to_string(), fields(&uri));
    let view = View::at(&address);
    let scene = desk.scene().await;
    let (still, entries) = match &view {
        View::Log(_) => {
            let entries = desk.logbook.watch().await.borrow().clone();
            (log::form(&fields), entries.unwrap_or_default())
        }
        _ => Default::default(),
    };
    let live = desk.render(&view, &scene, &entries);
    desk.frame(&scene, title, &address, &fields).answer(StatusCode::OK, &still, &live)
}

async fn show_held(desk: Extension<Desk>, uri: Uri) -> Response {
    let (scene, fields) = (desk.scene().await, fields(&uri));
    let page = held::page(desk.host.client(), &scene.fleet).await;
    desk.frame(&scene, "Held", &uri.to_string(), &fields).answer(StatusCode::OK, &page, &html! {})
}

async fn list_keys(desk: Extension<Desk>, uri: Uri) -> Response {
    let fields = fields(&uri);
    let scene = desk.scene().await;
    let page = keys::page(&desk.keys(&fields), &desk.spaces(&scene).await, &fields).await;
    desk.frame(&scene, "Keys", &uri.to_string(), &fields).answer(StatusCode::OK, &page, &html! {})
}

async fn show_key(desk: Extension<Desk>, uri: Uri) -> Response {
    let (scene, fields) = (desk.scene().await, fields(&uri));
    let answer = key::show(&desk.keys(&fields), &scene.fleet, &fields).await;
    answer_key(answer, &uri, &desk.frame(&scene, "Key", &uri.to_string(), &fields))
}

/// The console writes with its node's client, so the host checks and audits the write for `caller`.
async fn change_key(
    desk: Extension<Desk>,
    uri: Uri,
    Extension(caller): Extension<Caller>,
    sent: Bytes,
) -> Response {
    let (scene, fields, sent) = (desk.scene().await, fields(&uri), Fields::parse(sent));
    let verb = if sent.text("do") == "delete" { "delete" } else { "put" };
    let space = Some(fields.text("space")).filter(|space| !space.is_empty()).unwrap_or(DEFAULT_SPACE);
    let (target, client) = ((verb, space, fields.bytes("key").unwrap_or_default()), desk.keys(&fields));
    let change = key::change(&client, &scene.fleet, &fields, &sent);
    let answer = desk.host.write_for(&caller, target, change, Answer::status).await;
    let answer = answer.unwrap_or_else(|refusal| key::forbidden(&refusal.message));
    answer_key(answer, &uri, &desk.frame(&scene, "Key", &uri.to_string(), &fields))
}

fn answer_key(answer: Answer, uri: &Uri, frame: &Frame) -> Response {
    match answer {
        Answer::Page(status, page) => frame.answer(status, &page, &html! {}),
        Answer::Elsewhere(address) => Redirect::to(&relative_url(uri.path(), &address)).into_response(),
    }
}

/// Serves a value as an attachment, so that the browser never renders it.
async fn download(desk: Extension<Desk>, uri: Uri) -> Result<Response, Problem> {
    let fields = fields(&uri);
    let value = desk.keys(&fields).get(fields.bytes("key").unwrap_or_default()).await?;
    let value = value.ok_or_else(|| Problem::not_found("key does not exist"))?;
    let headers =
        [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, "attachment; filename=\"value\"")];
    Ok((headers, value.bytes).into_response())
}

/// Whether the request accepts HTML.
fn is_person(headers: &HeaderMap) -> bool {
    let kinds = headers.get(ACCEPT).and_then(|kinds| kinds.to_str().ok());
    kinds.is_some_and(|kinds| kinds.contains("text/html"))
}

/// The page of another service, in the console's frame and below its title.
async fn show_service(
    desk: Extension<Desk>,
    uri: Uri,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (name, path) = uri.path()[1..].split_once('/').unwrap_or((&uri.path()[1..], ""));
    let pages = desk.host.pages();
    let page = pages.iter().find(|page| page.service() == name);
    let fields = fields(&uri);
    let Some(page) = page else {
        return if is_person(&headers) {
            Ok(no_page(&desk, &uri).await)
        } else {
            Err(Problem::unknown_path())
        };
    };
    page.admit(&caller)?;
    let request = PageRequest { caller, path: path.to_owned(), query: fields.texts().collect() };
    let (scene, content) = tokio::join!(desk.scene(), page.render(&desk.host, request));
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
    Ok(desk.frame(&scene, page.title(), &uri.to_string(), &fields).answer(status, &content, &html! {}))
}

async fn no_page(desk: &Desk, uri: &Uri) -> Response {
    let nothing = html! {
        section.opening {
            h1 { "No such page" }
            p.below { "Nothing is served at " code { (uri.path()) } "." }
            p.next { a.button href="/" { "Overview" } }
        }
    };
    let scene = desk.scene().await;
    let frame = desk.frame(&scene, "No such page", &uri.to_string(), &Fields::default());
    frame.answer(StatusCode::NOT_FOUND, &nothing, &html! {})
}

/// Executes an action on a node of `flotilla dev`.
async fn play(desk: Extension<Desk>, headers: HeaderMap, sent: Bytes) -> Result<Response, Problem> {
    let playground =
        desk.host.playground().ok_or_else(|| Problem::not_found("this cluster is no playground"))?;
    let sent = Fields::parse(sent);
    let node =
        sent.number("node").map(NodeId).ok_or_else(|| Problem::bad_request("which node is missing"))?;
    let (_, action) = ACTIONS
        .into_iter()
        .find(|(name, _)| *name == sent.text("do"))
        .ok_or_else(|| Problem::bad_request("what to do is missing"))?;
    let is_script = headers.get(ACCEPT).is_some_and(|kinds| kinds == "application/json");
    let is_going = node == desk.host.node() && matches!(action, Action::Stop | Action::Pause);
    // Resolve this first: the node has little time to respond after the action.
    let next = if is_going && !is_script { desk.elsewhere().await } else { None };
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
        desk.news().await;
    }
    Ok(Redirect::to(&relative_url(PLAY, next.as_deref().unwrap_or("/"))).into_response())
}

fn fields(uri: &Uri) -> Fields {
    Fields::parse(uri.query().unwrap_or_default())
}
