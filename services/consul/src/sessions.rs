//! `/v1/session`: creating, renewing, listing and ending sessions.

use crate::agent_lookup::find_check;
use crate::caller::CallerMachine;
use crate::locks::EndedSessionLockReleaser;
use crate::query::{ConsulQueryParams, compute_index, hash_json, next_change_count};
use crate::response::{BlockingQueryResponse, ConsulApiError};
use crate::rows::{NODE, SERF_CHECK_ID, format_uuid};
use crate::session_record::{
    SESSIONS, SessionRecord, decode_session, get_session, list_session_records, session_key,
};
use crate::session_request::CreateSessionRequest;
use crate::state::ConsulApiState;
use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use client::{Client, Error, LeaseId, Range};
use futures_util::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use service_host::{JsonListing, ListenerRoutes, MemoryAccount, scan_pages};
use service_registry_engine::HealthStatus;
use std::hash::{DefaultHasher, Hasher};
use tokio::time::timeout_at;

pub(crate) fn routes() -> ListenerRoutes<ConsulApiState> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/session")
        .route("PUT /v1/session/create", create_session, "Create a session")
        .route("PUT /v1/session/destroy/{id}", destroy_session, "Destroy a session")
        .route("PUT /v1/session/renew/{id}", renew_session, "Renew a session's TTL")
        .route("GET /v1/session/info/{id}", session_info, "Read a session")
        .route("GET /v1/session/node/{node}", list_node_sessions, "List a node's sessions")
        .route("GET /v1/session/list", list_sessions, "List all sessions")
}

/// Ends the sessions of a node that was removed from the catalog.
pub(crate) async fn destroy_node_sessions(keys: &Client, node: &str) -> Result<(), ConsulApiError> {
    for (id, ..) in list_session_records(keys).await?.iter().filter(|(_, session, _)| session.node == node) {
        invalidate_session(keys, id).await?;
    }
    Ok(())
}

async fn create_session(
    state: ConsulApiState,
    caller: CallerMachine,
    body: Bytes,
) -> Result<Json<Value>, ConsulApiError> {
    let CreateSessionRequest { mut session, lifetime } = CreateSessionRequest::parse(&body)?;
    if session.node.eq_ignore_ascii_case(NODE) {
        NODE.clone_into(&mut session.node);
        for name in session.checks.iter().filter(|name| *name != SERF_CHECK_ID && caller.node != NODE) {
            let found = find_check(&state, &caller, name).await?.filter(|found| found.node != NODE);
            session.check_nodes.extend(found.map(|found| (name.clone(), found.node)));
        }
    } else if state.registry.machine_fields(&session.node).await?.is_none_or(|fields| fields.is_empty()) {
        return Err(ConsulApiError::internal("Missing node registration"));
    }
    for check in session.checks() {
        let name = &check.name;
        match check.read_current_status(&state).await? {
            None => return Err(ConsulApiError::internal(format!("Missing check '{name}' registration"))),
            Some(HealthStatus::Critical) => {
                return Err(ConsulApiError::internal(format!("Check '{name}' is in critical state")));
            }
            Some(HealthStatus::Passing | HealthStatus::Warning) => {}
        }
    }
    let (keys, id) = (state.kv_client(), format_uuid(rand::random()));
    let (key, write) = (session_key(&id), keys.transaction());
    let write = match lifetime {
        None => write.put(&key, session.to_bytes()),
        Some(lifetime) => {
            let lease = keys.lease_near(&key, lifetime).await?.id();
            session.lease = lease.0;
            write.put_leased(&key, session.to_bytes(), lease)
        }
    };
    // No client knows the id yet, so one that gets an error can create another session.
    write.commit().await?;
    Ok(Json(json!({ "ID": id })))
}

async fn destroy_session(
    state: ConsulApiState,
    Path(id): Path<String>,
) -> Result<Json<bool>, ConsulApiError> {
    invalidate_session(&state.kv_client(), &id).await?;
    Ok(Json(true))
}

async fn renew_session(state: ConsulApiState, Path(id): Path<String>) -> Result<Json<Value>, ConsulApiError> {
    let keys = state.kv_client();
    let gone = || ConsulApiError::not_found(format!("Session id '{id}' not found"));
    let (session, revision) = get_session(&keys, &id).await?.ok_or_else(gone)?;
    if session.lease != 0 {
        match keys.resume_lease(LeaseId(session.lease)).await {
            Ok(_) => {}
            Err(Error::NotFound) => return Err(gone()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Json(json!([session.to_json_row(&id, revision)])))
}

/// Runs a possibly blocking query for the matching sessions, among all or only the one with `id`.
async fn query_sessions(
    state: &ConsulApiState,
    params: &ConsulQueryParams,
    id: Option<&str>,
    node: Option<String>,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    params.reject_unsupported(&["filter", "peer"])?;
    let (keys, waits) = (state.kv_client(), params.blocking_query()?);
    let subscription = match id {
        Some(id) => state.waiters.subscribe(session_key(id).as_bytes()),
        None => state.waiters.subscribe_to_prefix(SESSIONS.as_bytes()),
    };
    let read = || async {
        let found = match id {
            Some(id) => Vec::from_iter(
                get_session(&keys, id).await?.map(|(session, revision)| (id.to_owned(), session, revision)),
            ),
            None => list_session_records(&keys).await?,
        };
        Ok::<_, ConsulApiError>(hash_json(format!(
            "[{}]",
            encode_sessions(&found, node.as_deref()).join(",")
        )))
    };
    let (key, mut is_over) = (state.listing_key(params), false);
    let (index, listing) = loop {
        let listing = match state.listings.get(&key, &state.reads, &|| Box::pin(read())).await {
            Err(error) if error.lacks_memory() && id.is_none() => None,
            whole => Some(whole?),
        };
        let hash = match &listing {
            Some(listing) => listing.summary,
            None => hash_listing(stream_sessions(&keys, node.clone()), &state.reads).await?,
        };
        let Some(waiting) = waits.filter(|waiting| waiting.has_seen(hash)) else {
            let count = *state.catalogue.changes().borrow();
            break (compute_index(hash, next_change_count(waits, count)), listing);
        };
        if is_over {
            break (waiting.index, listing);
        }
        drop(listing);
        is_over = timeout_at(waiting.deadline, subscription.changed()).await.is_err();
    };
    Ok(match listing {
        Some(listing) => state.respond_with(index, listing).await,
        None => BlockingQueryResponse {
            index,
            json: stream_sessions(&keys, node.clone()).into_body(&state.reads).await?,
        },
    })
}

/// The rows of the sessions of `node`, or of all.
fn encode_sessions(sessions: &[(String, SessionRecord, u64)], node: Option<&str>) -> Vec<String> {
    let listed = sessions
        .iter()
        .filter(|(_, session, _)| node.is_none_or(|node| session.node.eq_ignore_ascii_case(node)));
    listed.map(|(id, session, revision)| session.to_json_row(id, *revision).to_string()).collect()
}

fn stream_sessions(keys: &Client, node: Option<String>) -> JsonListing {
    let rows = scan_pages(keys, Range::prefix(SESSIONS)).map_ok(move |records| {
        encode_sessions(&Vec::from_iter(records.into_iter().filter_map(decode_session)), node.as_deref())
    });
    JsonListing::array(rows.boxed())
}

/// The index precedes the rows, so it takes a pass of its own.
async fn hash_listing(listing: JsonListing, account: &MemoryAccount) -> Result<u64, Error> {
    let (mut frames, mut hasher) = (listing.into_frames(account), DefaultHasher::new());
    while let Some(frame) = frames.try_next().await? {
        hasher.write(&frame);
    }
    Ok(hash_json(hasher.finish().to_string()).0)
}

async fn session_info(
    state: ConsulApiState,
    Path(id): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    query_sessions(&state, &params, Some(&id), None).await
}

async fn list_node_sessions(
    state: ConsulApiState,
    Path(node): Path<String>,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    query_sessions(&state, &params, None, Some(node)).await
}

async fn list_sessions(
    state: ConsulApiState,
    params: ConsulQueryParams,
) -> Result<BlockingQueryResponse, ConsulApiError> {
    query_sessions(&state, &params, None, None).await
}

/// Ends a session and releases its keys.
async fn invalidate_session(keys: &Client, id: &str) -> Result<(), ConsulApiError> {
    // After this delete the session can acquire no more locks.
    match keys.delete(session_key(id)).await {
        Ok(_) | Err(Error::NotFound) => {}
        Err(error) => return Err(error.into()),
    }
    EndedSessionLockReleaser::new(keys, id).release_all_keys().await
}
