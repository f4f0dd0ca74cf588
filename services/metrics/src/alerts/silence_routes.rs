//! The routes for silences. A writer may set them, as it could end an alert by writing samples anyway.

use super::records::{SILENCES, check_plain_name, delete_record, digest};
use super::rule::run_validation;
use super::silence::{ActiveSilences, Silence, SilencePhase, SilenceRequest};
use crate::SPACE;
use crate::format_level::require_level_4;
use crate::listing::RecordListing;
use axum::extract::{Path, State};
use axum::response::NoContent;
use axum::{Extension, Json};
use common::sort::SortIndirect;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Right::{Read, Write};
use service_host::{Caller, Host, JsonBody, Problem, Routes};
use service_recipes::{from_json, to_json};
use std::cmp::Reverse;
use std::sync::Arc;

/// The most silences that are active or pending. Those that are added at the same moment may exceed it by their number.
const SILENCES_MAX: usize = 500;

/// How many expired silences stay listed. New silences delete the others.
const EXPIRED_MAX: usize = 100;

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct SilenceList {
    /// The active, the pending and the most recently expired ones.
    pub(crate) silences: Vec<NamedSilence>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct NamedSilence {
    pub(crate) id: String,
    pub(crate) state: SilencePhase,
    #[serde(flatten)]
    pub(crate) silence: Silence,
}

pub(super) fn add_routes(routes: Routes) -> Routes {
    routes
        .route("GET /silences", Read, list_silences, "listSilences", "List the silences")
        .route("POST /silences", Write, create_silence, "createSilence", "Silence the alerts that match")
        .route(
            "PUT /silences/{id}",
            Write,
            put_silence,
            "putSilence",
            "Add or replace a silence with a chosen id",
        )
        .route("DELETE /silences/{id}", Write, delete_silence, "deleteSilence", "End a silence")
}

/// All that are stored: by state, and then the latest end first.
pub(super) async fn read_silences(
    listing: &mut RecordListing<'_>,
    unix_ms: u64,
) -> Result<Vec<NamedSilence>, proto::Error> {
    let records = listing.read(SILENCES).await?;
    let mut silences = Vec::from_iter(records.iter().filter_map(|record| {
        let (id, silence) =
            (String::from_utf8_lossy(&record.key[SILENCES.len()..]), from_json::<Silence>(&record.value)?);
        Some(NamedSilence { id: id.into_owned(), state: silence.phase(unix_ms), silence })
    }));
    silences.sort_indirect_by_key(|named| (named.state, Reverse(named.silence.end_ms)));
    Ok(silences)
}

pub(super) async fn read_active_silences(
    listing: &mut RecordListing<'_>,
    unix_ms: u64,
) -> Result<ActiveSilences, proto::Error> {
    let mut silences = read_silences(listing, unix_ms).await?;
    silences.retain(|named| named.state == SilencePhase::Active);
    if silences.is_empty() {
        return Ok(ActiveSilences::default());
    }
    let compile = |named: NamedSilence| named.silence.compile(&named.id).ok().map(Arc::new);
    run_validation(move || {
        ActiveSilences::select(silences.into_iter().filter_map(compile).collect(), unix_ms)
    })
    .await
}

async fn list_silences(State(host): State<Host>) -> Result<Json<SilenceList>, Problem> {
    let unix_ms = host.cluster_time().await?.agreed_unix_ms();
    Ok(Json(SilenceList { silences: read_silences(&mut RecordListing::start(&host).await?, unix_ms).await? }))
}

async fn create_silence(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    JsonBody(request): JsonBody<SilenceRequest>,
) -> Result<Json<NamedSilence>, Problem> {
    store_silence(&host, &caller, None, request).await.map(Json)
}

async fn put_silence(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    JsonBody(request): JsonBody<SilenceRequest>,
) -> Result<Json<NamedSilence>, Problem> {
    check_plain_name("a silence's id", &id)?;
    store_silence(&host, &caller, Some(id), request).await.map(Json)
}

async fn delete_silence(State(host): State<Host>, Path(id): Path<String>) -> Result<NoContent, Problem> {
    check_plain_name("a silence's id", &id)?;
    delete_record(&host, format!("{SILENCES}{id}"), || format!("no such silence: {id}")).await
}

async fn store_silence(
    host: &Host,
    caller: &Caller,
    id: Option<String>,
    request: SilenceRequest,
) -> Result<NamedSilence, Problem> {
    require_level_4(host, "a silence")?;
    let (unix_ms, caller_name) = (host.cluster_time().await?.agreed_unix_ms(), caller.name().to_owned());
    let silence = run_validation(move || request.into_silence(&caller_name, unix_ms)).await?;
    let silence = silence.map_err(|why| Problem::bad_request(format!("invalid silence: {why}")))?;
    let id = id.unwrap_or_else(|| format!("{:016x}", digest(to_json(&silence).as_bytes())));
    let mut others = read_silences(&mut RecordListing::start(host).await?, unix_ms).await?;
    others.retain(|other| other.id != id);
    let (current, expired) =
        others.split_at(others.partition_point(|other| other.state != SilencePhase::Expired));
    if current.len() >= SILENCES_MAX {
        return Err(Problem::bad_request(format!(
            "a cluster has at most {SILENCES_MAX} silences; delete one first"
        )));
    }
    let space = host.space().space(SPACE);
    for old in expired.iter().skip(EXPIRED_MAX).take(2) {
        // Someone may be renewing it.
        let key = format!("{SILENCES}{}", old.id);
        space.transaction().when_value(&key, to_json(&old.silence)).delete(&key).commit().await?;
    }
    space.put(format!("{SILENCES}{id}"), to_json(&silence)).await?;
    Ok(NamedSilence { id, state: silence.phase(unix_ms), silence })
}
