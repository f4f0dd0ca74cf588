//! `/v1/kv`: keys with flags, conditions and locks.

use crate::kv_entry::{REMOVALS, storage_key};
use crate::kv_ops::{KvOpError, KvOperation, KvVerb, execute_transaction};
use crate::kv_read::KvQuery;
use crate::query::ConsulQueryParams;
use crate::response::ConsulApiError;
use crate::state::ConsulApiState;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use client::Range;
use service_host::{ListenerRoutes, ReservedBody};
use tokio::time::timeout_at;

/// The maximum size of a value, in bytes.
const VALUE_BYTES_MAX: usize = 512 << 10;

/// The number of keys deleted per transaction.
const DELETE_BATCH_KEYS: usize = 500;

pub(crate) fn routes() -> ListenerRoutes<ConsulApiState> {
    let mut routes = ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/kv")
        .route("GET /v1/kv/{*key}", get_key, "Read a key, or the keys below it")
        .route("PUT /v1/kv/{*key}", put_key, "Write, lock or unlock a key")
        .route("DELETE /v1/kv/{*key}", delete_key, "Delete a key, or the keys below it");
    for root in ["/v1/kv", "/v1/kv/"] {
        routes = routes
            .route(&format!("GET {root}"), get_all_keys, "Read all keys")
            .route(&format!("PUT {root}"), async || missing_key_error(), "Refused: the key is missing")
            .route(&format!("DELETE {root}"), delete_all_keys, "Delete all keys");
    }
    routes.map_router(|router| router.layer(DefaultBodyLimit::max(VALUE_BYTES_MAX)))
}

async fn get_all_keys(state: ConsulApiState, params: ConsulQueryParams) -> Result<Response, ConsulApiError> {
    get_key(state, Path(String::new()), params).await
}

async fn get_key(
    state: ConsulApiState,
    Path(key): Path<String>,
    params: ConsulQueryParams,
) -> Result<Response, ConsulApiError> {
    params.reject_unsupported(&["filter", "peer"])?;
    let below = params.is_flag_set("recurse") || params.get("keys").is_some();
    if key.is_empty() && !below {
        return Err(missing_key_error());
    }
    let subscribe = |waiting| match below {
        true => (waiting, state.waiters.subscribe_to_prefix(storage_key(&key).as_bytes())),
        false => (waiting, state.waiters.subscribe(storage_key(&key).as_bytes())),
    };
    let mut blocking = params.blocking_query()?.map(subscribe);
    let query = KvQuery { host: &state.host, key: &key, is_prefix: below, params: &params };
    if !below && blocking.is_none() {
        // The most frequent read waits for no other. The server counts its response.
        let (summary, body) = query.read().await?;
        return query.respond(summary, body.into(), &state.reads);
    }
    let listing_key = state.listing_key(&params);
    loop {
        let listing = state.kv_listings.get(&listing_key, &state.reads, &|| Box::pin(query.read())).await?;
        let summary = listing.summary;
        let Some((waiting, subscription)) =
            blocking.as_ref().filter(|(waiting, _)| summary.index <= waiting.index)
        else {
            let response = query.respond(summary, listing.into_body(&state.reads).await, &state.reads)?;
            return Ok((Extension(ReservedBody), response).into_response());
        };
        // Thousands may wait, so they read again at their deadline instead of keeping the entries.
        drop(listing);
        if timeout_at(waiting.deadline, subscription.changed()).await.is_err() {
            blocking = None;
        }
    }
}

async fn put_key(
    state: ConsulApiState,
    Path(key): Path<String>,
    params: ConsulQueryParams,
    value: Bytes,
) -> Result<Json<bool>, ConsulApiError> {
    let cas = params.number_param("cas")?;
    let (verb, session) = match (cas, params.get("acquire"), params.get("release")) {
        (None, None, None) => (KvVerb::Set, ""),
        (Some(_), None, None) => (KvVerb::Cas, ""),
        (None, Some(session), None) => (KvVerb::Lock, session),
        (None, None, Some(session)) => (KvVerb::Unlock, session),
        _ => {
            return Err(ConsulApiError::bad_request(
                "Conflicting flags: use one of cas, acquire and release",
            ));
        }
    };
    let (flags, index) = (params.number_or_zero("flags")?, cas.unwrap_or_default());
    execute_single_op(&state, KvOperation { verb, key, value, flags, index, session: session.to_owned() })
        .await
}

/// False if the operation's condition does not hold.
async fn execute_single_op(
    state: &ConsulApiState,
    operation: KvOperation,
) -> Result<Json<bool>, ConsulApiError> {
    match execute_transaction(&state.kv_client(), &state.retries, &[operation], usize::MAX)
        .await?
        .errors
        .pop()
    {
        None => Ok(Json(true)),
        Some((_, KvOpError::Conflict(_))) => Ok(Json(false)),
        Some((_, KvOpError::Invalid(why))) => Err(ConsulApiError::internal(why)),
    }
}

fn missing_key_error() -> ConsulApiError {
    ConsulApiError::bad_request("Missing key name")
}

async fn delete_all_keys(
    state: ConsulApiState,
    params: ConsulQueryParams,
) -> Result<Json<bool>, ConsulApiError> {
    delete_key(state, Path(String::new()), params).await
}

async fn delete_key(
    state: ConsulApiState,
    Path(key): Path<String>,
    params: ConsulQueryParams,
) -> Result<Json<bool>, ConsulApiError> {
    params.reject_unsupported(&["filter"])?;
    let (keys, cas) = (state.kv_client(), params.number_param("cas")?);
    if params.is_flag_set("recurse") {
        if cas.is_some() {
            return Err(ConsulApiError::bad_request("Conflicting flags: use one of cas and recurse"));
        }
        let (mut pages, mut names) = (keys.scan(Range::prefix(storage_key(&key))), Vec::new());
        while let Some(page) = pages.next_page().await? {
            // Copies, which keep no page of values alive.
            names.extend(page.records.iter().map(|record| record.key.to_vec()));
            while names.len() >= DELETE_BATCH_KEYS || (page.cursor.is_none() && !names.is_empty()) {
                let batch = names.drain(..names.len().min(DELETE_BATCH_KEYS));
                batch
                    .fold(keys.transaction().put(REMOVALS, ""), |removal, name| removal.delete(name))
                    .commit()
                    .await?;
            }
        }
        return Ok(Json(true));
    }
    if key.is_empty() {
        return Err(missing_key_error());
    }
    let verb = if cas.is_some() { KvVerb::DeleteCas } else { KvVerb::Delete };
    execute_single_op(
        &state,
        KvOperation { verb, key, index: cas.unwrap_or_default(), ..KvOperation::default() },
    )
    .await
}
