//! `/v1/kv`: keys with flags, conditions and locks.

use crate::json_fields::duration_to_ms;
use crate::kv_entry::{ConsulKvEntry, REMOVALS, get_entry, list_entries, list_names, storage_key};
use crate::kv_ops::{KvOpError, KvOperation, KvVerb, execute_transaction};
use crate::query::ConsulQueryParams;
use crate::response::{ConsulApiError, index_headers};
use crate::state::ConsulApiState;
use axum::Json;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use client::{Client, Consistency, Range};
use serde::{Serialize, Serializer};
use service_host::{ListenerRoutes, ReservedBody, count_scans};
use std::time::Duration;
use tokio::time::{timeout, timeout_at};

/// The maximum size of a value, in bytes.
const VALUE_BYTES_MAX: usize = 512 << 10;

/// The number of keys deleted per transaction.
const DELETE_BATCH_KEYS: usize = 500;

/// How long a stale read waits for the leader before it tries any replica.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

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

/// The revision of the last removal.
async fn last_delete_revision(keys: &Client) -> Result<u64, ConsulApiError> {
    Ok(keys.get(REMOVALS).await?.map_or(1, |found| found.revision.0))
}

/// The entries at or below a key, and the revision of their last change.
struct KvReadResult {
    index: u64,
    entries: Vec<(String, ConsulKvEntry)>,
    /// False if a replica answered without its leader.
    has_leader: bool,
}

/// Entries as JSON rows, which are built one at a time.
struct JsonRows(Vec<(String, ConsulKvEntry)>);

impl Serialize for JsonRows {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|(name, entry)| entry.to_json_row(name)))
    }
}

async fn read_entries(
    keys: &Client,
    key: &str,
    below: bool,
    params: &ConsulQueryParams,
) -> Result<KvReadResult, ConsulApiError> {
    if !below && let Some(entry) = get_entry(keys, key).await? {
        return Ok(KvReadResult {
            index: entry.revision.0,
            entries: vec![(key.to_owned(), entry)],
            has_leader: true,
        });
    }
    // Read this first, so that a later delete counts as a change.
    let removed = last_delete_revision(keys).await?;
    let entries = match below {
        true if params.get("keys").is_some() => list_names(keys, key).await?,
        true => list_entries(keys, key, usize::MAX).await?,
        false => Vec::new(),
    };
    let index = entries.iter().map(|(_, entry)| entry.revision.0).fold(removed, u64::max);
    Ok(KvReadResult { index, entries, has_leader: true })
}

/// Finds keys by a linearizable read. If that fails or is slow, `stale` and `max_stale` allow a replica's copy.
async fn read_with_consistency(
    state: &ConsulApiState,
    key: &str,
    below: bool,
    params: &ConsulQueryParams,
) -> Result<KvReadResult, ConsulApiError> {
    let (keys, lag_ms_max) = (&state.kv_client(), params.max_stale()?.map(duration_to_ms));
    if !params.allows_stale() {
        return read_entries(keys, key, below, params).await;
    }
    if !state.host.is_cut_off()
        && let Ok(Ok(found)) = timeout(LEADER_WAIT_MAX, read_entries(keys, key, below, params)).await
    {
        return Ok(found);
    }
    let found =
        read_entries(&keys.with_consistency(Consistency::Stale { lag_ms_max }), key, below, params).await?;
    Ok(KvReadResult { has_leader: false, ..found })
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
    loop {
        let (found, memory) =
            count_scans(&state.reads, read_with_consistency(&state, &key, below, &params)).await;
        let KvReadResult { index, entries, has_leader } = found?;
        let Some((waiting, subscription)) = blocking.as_ref().filter(|(waiting, _)| index <= waiting.index)
        else {
            let response = (index_headers(index, has_leader), kv_response_body(entries, &key, &params));
            return Ok(ReservedBody::attach(response.into_response(), memory));
        };
        // Thousands may wait, so each reads again at its deadline instead of keeping the entries.
        drop((entries, memory));
        if timeout_at(waiting.deadline, subscription.changed()).await.is_err() {
            blocking = None;
        }
    }
}

fn kv_response_body(
    entries: Vec<(String, ConsulKvEntry)>,
    key: &str,
    params: &ConsulQueryParams,
) -> Response {
    if params.get("keys").is_some() && (key.is_empty() || !entries.is_empty()) {
        // Consul also accepts an old misspelling of the parameter.
        let separator = params.get("separator").or(params.get("seperator")).unwrap_or_default();
        return Json(fold_at_separator(entries.iter().map(|(name, _)| name.as_str()), key, separator))
            .into_response();
    }
    match entries.first() {
        None => StatusCode::NOT_FOUND.into_response(),
        Some((_, entry)) if params.is_flag_set("raw") && !params.is_flag_set("recurse") => {
            // Prevent browsers from executing the value as a page.
            let headers = [
                (CONTENT_TYPE, "text/plain; charset=utf-8"),
                (X_CONTENT_TYPE_OPTIONS, "nosniff"),
                (CONTENT_SECURITY_POLICY, "sandbox"),
            ];
            (headers, entry.value.clone()).into_response()
        }
        Some(_) => Json(JsonRows(entries)).into_response(),
    }
}

/// Truncates each name after the first separator that follows the prefix, and removes duplicates.
fn fold_at_separator<'a>(
    names: impl Iterator<Item = &'a str>,
    prefix: &str,
    separator: &str,
) -> Vec<&'a str> {
    let fold = |name: &'a str| match name[prefix.len()..].find(separator) {
        Some(at) if !separator.is_empty() => &name[..prefix.len() + at + separator.len()],
        _ => name,
    };
    let mut folded: Vec<&str> = names.map(fold).collect();
    folded.dedup();
    folded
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
    match execute_transaction(&state.kv_client(), &state.retries, &[operation]).await?.errors.pop() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_folded() {
        let names = ["base/base/a", "base/base/b", "base/foo", "base/foo/x"];
        assert_eq!(
            fold_at_separator(names.into_iter(), "base/", "/"),
            ["base/base/", "base/foo", "base/foo/"]
        );
        assert_eq!(fold_at_separator(names.into_iter(), "base/", "").len(), 4);
        assert_eq!(fold_at_separator(names.into_iter(), "ba", "/"), ["base/"]);
    }
}
