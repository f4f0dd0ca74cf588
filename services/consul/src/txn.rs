//! `/v1/txn`: several operations on keys, all or none. Operations on nodes, services and checks are refused.

use crate::common_params::take_tenancy;
use crate::json_fields::{JsonBodyFields, decode_body};
use crate::kv_entry::get_entry;
use crate::kv_ops::{KvOpError, KvOpResult, KvOperation, KvTxnOutcome, KvVerb, execute_transaction};
use crate::response::{ConsulApiError, read_response_headers};
use crate::state::ConsulApiState;
use axum::Json;
use axum::body::Bytes;
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, Error, Revision};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use service_host::{JsonListing, ListenerRoutes, MemoryClass, ReservedBody, count_scans_times};

/// Consul's limits for one transaction.
const OPERATIONS_MAX: usize = 128;
const BODY_BYTES_MAX: usize = 512 << 10;

/// What a result takes as JSON values, without its key's value.
const ROW_BYTES: usize = 2 << 10;

pub(crate) fn routes() -> ListenerRoutes<ConsulApiState> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/txn")
        .route("PUT /v1/txn", execute_txn, "Apply operations on keys atomically")
        .map_router(|router| router.layer(DefaultBodyLimit::max(BODY_BYTES_MAX)))
}

async fn execute_txn(state: ConsulApiState, body: Bytes) -> Result<Response, ConsulApiError> {
    let (operations, keys) = (parse_operations(&body)?, state.kv_client());
    let is_read = is_read_only(&operations);
    let account = if is_read {
        state.reads.clone()
    } else {
        state.host.memory().account("consul transactions", MemoryClass::Write)
    };
    // Before the commit, so that a shortage refuses the transaction and not its results.
    let reserved = account.reserve(if is_read { 0 } else { operations.len() * ROW_BYTES }).await;
    let mut memory =
        reserved.map_err(|error| ConsulApiError::new(StatusCode::TOO_MANY_REQUESTS, error.to_string()))?;
    let value_bytes_max =
        if is_read || ignores_values(&operations) { state.whole_bytes_max() } else { usize::MAX };
    let executing = execute_transaction(&keys, &state.retries, &operations, value_bytes_max);
    let (outcome, values) = count_scans_times(1, &account, executing).await;
    memory.merge(values);
    let KvTxnOutcome { mut results, errors, draft } = outcome?;
    if !errors.is_empty() {
        let errors = errors.into_iter().map(|(position, KvOpError::Conflict(why) | KvOpError::Invalid(why))| {
            json!({"OpIndex": position, "What": why})
        });
        let reply = json!({"Results": null, "Errors": Vec::from_iter(errors)});
        return Ok((StatusCode::CONFLICT, read_response_headers(true), Json(reply)).into_response());
    }
    for KvOpResult { key, entry, .. } in &mut results {
        if entry.is_unstored() {
            entry.revision = Revision(draft.committed_index(key).await);
        }
    }
    // Several operations may return the same keys.
    let bytes: usize = results.iter().map(|result| ROW_BYTES + 4 * result.entry.value.len()).sum();
    let is_complete = results.iter().all(|result| !result.lacks_value);
    if is_complete && (bytes <= memory.units() || memory.grow_if_free(bytes - memory.units())) {
        let rows = Vec::from_iter(results.iter().map(result_row));
        let response =
            (read_response_headers(true), Json(json!({"Results": rows, "Errors": null}))).into_response();
        return Ok(if is_read { ReservedBody::attach(response, memory) } else { response });
    }
    let listing = stream_results(keys.clone(), results).holding(memory);
    let response = listing.respond(&state.reads).await.map_err(|error| match is_read {
        true => ConsulApiError::from(error),
        false => ConsulApiError::internal(format!(
            "the transaction took effect, but its results are lost: {error}"
        )),
    })?;
    Ok((read_response_headers(true), response).into_response())
}

fn result_row(result: &KvOpResult) -> Value {
    json!({"KV": result.entry.to_json_row(&result.key)})
}

fn stream_results(keys: Client, results: Vec<KvOpResult>) -> JsonListing {
    let rows = stream::iter(results).then(move |result| encode_result(keys.clone(), result));
    JsonListing::between(r#"{"Errors":null,"Results":["#, rows.boxed(), "]}")
}

/// Reads a dropped value again. The store keeps no old versions, so a change since the transaction fails the response.
async fn encode_result(keys: Client, mut result: KvOpResult) -> Result<Vec<String>, Error> {
    if result.lacks_value {
        let found = get_entry(&keys, &result.key).await.map_err(ConsulApiError::into_page_error)?;
        let changed =
            || ConsulApiError::internal("a key has changed while the results were sent").into_page_error();
        result.entry = found.filter(|entry| entry.revision == result.entry.revision).ok_or_else(changed)?;
    }
    Ok(vec![result_row(&result).to_string()])
}

/// Whether no operation returns or compares a value.
fn ignores_values(operations: &[KvOperation]) -> bool {
    use KvVerb::{CheckIndex, CheckNotExists, CheckSession, Delete, DeleteCas, DeleteTree};
    operations.iter().all(|it| {
        matches!(it.verb, Delete | DeleteCas | DeleteTree | CheckIndex | CheckSession | CheckNotExists)
    })
}

fn is_read_only(operations: &[KvOperation]) -> bool {
    use KvVerb::{CheckIndex, CheckNotExists, CheckSession, Get, GetOrEmpty, GetTree};
    operations
        .iter()
        .all(|it| matches!(it.verb, Get | GetOrEmpty | GetTree | CheckIndex | CheckSession | CheckNotExists))
}

fn parse_operations(body: &[u8]) -> Result<Vec<KvOperation>, ConsulApiError> {
    let operations: Vec<Value> = serde_json::from_str(&decode_body(body)?).map_err(malformed_body_error)?;
    if operations.len() > OPERATIONS_MAX {
        let why =
            format!("Transaction contains too many operations ({} > {OPERATIONS_MAX})", operations.len());
        return Err(ConsulApiError::new(StatusCode::PAYLOAD_TOO_LARGE, why));
    }
    operations.into_iter().map(parse_operation).collect()
}

fn parse_operation(value: Value) -> Result<KvOperation, ConsulApiError> {
    let mut outer = JsonBodyFields::from_value("an operation", value)?;
    let fields = outer.take_object("kv")?;
    outer.reject_unknown()?;
    let mut fields = fields.ok_or_else(|| malformed_body_error("an operation needs the field KV"))?;
    let verb: KvVerb = serde_json::from_value(json!(fields.take_string("verb")?.unwrap_or_default()))
        .map_err(|error| malformed_body_error(format!("Verb: {error}")))?;
    let value = STANDARD.decode(fields.take_string("value")?.unwrap_or_default());
    let operation = KvOperation {
        verb,
        key: fields.take_string("key")?.unwrap_or_default(),
        value: value.map_err(|error| malformed_body_error(format!("Value must be base64: {error}")))?.into(),
        flags: take_u64(&mut fields, "flags")?,
        index: take_u64(&mut fields, "index")?,
        session: fields.take_string("session")?.unwrap_or_default(),
    };
    take_tenancy(&mut fields)?;
    fields.reject_unknown()?;
    Ok(operation)
}

fn take_u64(fields: &mut JsonBodyFields, name: &str) -> Result<u64, ConsulApiError> {
    let number = fields.take_value(name).map_or(Some(0), |value| value.as_u64());
    number.ok_or_else(|| malformed_body_error(format!("{name} must be an unsigned integer")))
}

fn malformed_body_error(why: impl std::fmt::Display) -> ConsulApiError {
    ConsulApiError::bad_request(format!("Failed to parse body: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An operation with every field, as Go's client sends it, is accepted; unsupported ones are rejected by name.
    #[test]
    fn operations_are_read_or_refused_by_name() {
        let parse = |body: Value| parse_operations(body.to_string().as_bytes());
        let kv =
            json!({"Verb": "delete-cas", "Key": "k", "Value": null, "Flags": 0, "Index": 7, "Session": ""});
        let read = parse(json!([{"KV": kv, "Node": null, "Service": null, "Check": null}])).unwrap();
        assert_eq!((read[0].verb, read[0].index), (KvVerb::DeleteCas, 7));
        for (name, body) in [
            ("node", json!([{"Node": {"Verb": "set"}}])),
            ("verb", json!([{"KV": {"Verb": "append", "Key": "k"}}])),
            ("value", json!([{"KV": {"Verb": "set", "Key": "k", "Value": "!"}}])),
            ("index", json!([{"KV": {"Verb": "cas", "Key": "k", "Index": "7"}}])),
            ("partition", json!([{"KV": {"Verb": "get", "Key": "k", "Partition": "p"}}])),
            ("too many", json!(vec![json!({"KV": kv}); OPERATIONS_MAX + 1])),
        ] {
            assert!(parse(body).unwrap_err().to_string().to_lowercase().contains(name), "{name}");
        }
    }
}
