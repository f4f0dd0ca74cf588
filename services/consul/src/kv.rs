//! `/v1/kv`: keys with flags, conditions and locks.

use crate::answer::{Refusal, indexed};
use crate::asked::Asked;
use crate::entry::{Entry, REMOVALS, entry, key_of, list};
use crate::fields::ms;
use crate::kv_ops::{OpError, Operation, Verb, execute};
use crate::state::State;
use crate::waiters::Scope;
use axum::Json;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use client::{Client, Consistency};
use service_host::ListenerRoutes;
use std::time::Duration;
use tokio::time::{timeout, timeout_at};

/// The maximum size of a value, in bytes.
const VALUE_BYTES_MAX: usize = 512 << 10;

/// The number of keys deleted per transaction.
const REMOVED_AT_ONCE: usize = 500;

/// How long a stale read waits for the leader before it tries any replica.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) fn routes() -> ListenerRoutes<State> {
    let mut routes = ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/kv")
        .route("GET /v1/kv/{*key}", read, "Read a key, or the keys below it")
        .route("PUT /v1/kv/{*key}", write, "Write, lock or unlock a key")
        .route("DELETE /v1/kv/{*key}", remove, "Delete a key, or the keys below it");
    for root in ["/v1/kv", "/v1/kv/"] {
        routes = routes
            .route(&format!("GET {root}"), read_all, "Read all keys")
            .route(&format!("PUT {root}"), async || missing_key(), "Refused: the key is missing")
            .route(&format!("DELETE {root}"), remove_all, "Delete all keys");
    }
    routes.map(|router| router.layer(DefaultBodyLimit::max(VALUE_BYTES_MAX)))
}

/// The revision of the last removal.
async fn removed(keys: &Client) -> Result<u64, Refusal> {
    Ok(keys.get(REMOVALS).await?.map_or(1, |found| found.revision.0))
}

/// The entries at or below a key, and the revision of their last change.
struct Found {
    index: u64,
    entries: Vec<(String, Entry)>,
    /// False if a replica answered without its leader.
    has_leader: bool,
}

async fn find(keys: &Client, key: &str, below: bool) -> Result<Found, Refusal> {
    if !below && let Some(entry) = entry(keys, key).await? {
        return Ok(Found {
            index: entry.revision.0,
            entries: vec![(key.to_owned(), entry)],
            has_leader: true,
        });
    }
    // Read this first, so that a later delete counts as a change.
    let removed = removed(keys).await?;
    let entries = if below { list(keys, key, usize::MAX).await? } else { Vec::new() };
    let index = entries.iter().map(|(_, entry)| entry.revision.0).fold(removed, u64::max);
    Ok(Found { index, entries, has_leader: true })
}

/// Finds keys by a linearizable read. If that fails or is slow, `stale` and `max_stale` allow a replica's copy.
async fn find_as_asked(keys: &Client, key: &str, below: bool, asked: &Asked) -> Result<Found, Refusal> {
    let lag_ms_max = asked.max_stale()?.map(ms);
    if asked.says("consistent") || !(asked.says("stale") || lag_ms_max.is_some()) {
        return find(keys, key, below).await;
    }
    if let Ok(Ok(found)) = timeout(LEADER_WAIT_MAX, find(keys, key, below)).await {
        return Ok(found);
    }
    let found = find(&keys.with_consistency(Consistency::Stale { lag_ms_max }), key, below).await?;
    Ok(Found { has_leader: false, ..found })
}

async fn read_all(state: State, asked: Asked) -> Result<Response, Refusal> {
    read(state, Path(String::new()), asked).await
}

async fn read(state: State, Path(key): Path<String>, asked: Asked) -> Result<Response, Refusal> {
    asked.refuse(&["filter", "peer"])?;
    let below = asked.says("recurse") || asked.get("keys").is_some();
    if key.is_empty() && !below {
        return Err(missing_key());
    }
    let (keys, scope) = (state.keys(), if below { Scope::Prefix } else { Scope::Key });
    let found = match asked.waits()? {
        None => find_as_asked(&keys, &key, below, &asked).await?,
        Some(waiting) => {
            let mut subscription = state.waiters.subscribe(scope, &key_of(&key));
            loop {
                let found = find_as_asked(&keys, &key, below, &asked).await?;
                if found.index > waiting.index
                    || timeout_at(waiting.until, subscription.changed()).await.is_err()
                {
                    break found;
                }
            }
        }
    };
    Ok((indexed(found.index, found.has_leader), body(found.entries, &key, &asked)).into_response())
}

fn body(entries: Vec<(String, Entry)>, key: &str, asked: &Asked) -> Response {
    if asked.get("keys").is_some() && (key.is_empty() || !entries.is_empty()) {
        // Consul also reads the parameter as it was once misspelled.
        let separator = asked.get("separator").or(asked.get("seperator")).unwrap_or_default();
        return Json(folded(entries.iter().map(|(name, _)| name.as_str()), key, separator)).into_response();
    }
    match entries.first() {
        None => StatusCode::NOT_FOUND.into_response(),
        Some((_, entry)) if asked.says("raw") && !asked.says("recurse") => {
            // Prevent browsers from executing the value as a page.
            let headers = [
                (CONTENT_TYPE, "text/plain; charset=utf-8"),
                (X_CONTENT_TYPE_OPTIONS, "nosniff"),
                (CONTENT_SECURITY_POLICY, "sandbox"),
            ];
            (headers, entry.value.clone()).into_response()
        }
        Some(_) => Json(Vec::from_iter(entries.iter().map(|(name, entry)| entry.row(name)))).into_response(),
    }
}

/// Truncates each name after the first separator that follows the prefix, and removes duplicates.
fn folded<'a>(names: impl Iterator<Item = &'a str>, prefix: &str, separator: &str) -> Vec<&'a str> {
    let fold = |name: &'a str| match name[prefix.len()..].find(separator) {
        Some(at) if !separator.is_empty() => &name[..prefix.len() + at + separator.len()],
        _ => name,
    };
    let mut folded: Vec<&str> = names.map(fold).collect();
    folded.dedup();
    folded
}

async fn write(
    state: State,
    Path(key): Path<String>,
    asked: Asked,
    value: Bytes,
) -> Result<Json<bool>, Refusal> {
    let cas = asked.number("cas")?;
    let (verb, session) = match (cas, asked.get("acquire"), asked.get("release")) {
        (None, None, None) => (Verb::Set, ""),
        (Some(_), None, None) => (Verb::Cas, ""),
        (None, Some(session), None) => (Verb::Lock, session),
        (None, None, Some(session)) => (Verb::Unlock, session),
        _ => return Err(Refusal::bad_request("Conflicting flags: use one of cas, acquire and release")),
    };
    let (flags, index) = (asked.number_or_zero("flags")?, cas.unwrap_or_default());
    apply(&state, Operation { verb, key, value, flags, index, session: session.to_owned() }).await
}

/// False if the operation's condition does not hold.
async fn apply(state: &State, operation: Operation) -> Result<Json<bool>, Refusal> {
    match execute(&state.keys(), &state.retries, &[operation]).await?.errors.pop() {
        None => Ok(Json(true)),
        Some((_, OpError::Conflict(_))) => Ok(Json(false)),
        Some((_, OpError::Invalid(why))) => Err(Refusal::failed(why)),
    }
}

fn missing_key() -> Refusal {
    Refusal::bad_request("Missing key name")
}

async fn remove_all(state: State, asked: Asked) -> Result<Json<bool>, Refusal> {
    remove(state, Path(String::new()), asked).await
}

async fn remove(state: State, Path(key): Path<String>, asked: Asked) -> Result<Json<bool>, Refusal> {
    asked.refuse(&["filter"])?;
    let (keys, cas) = (state.keys(), asked.number("cas")?);
    if asked.says("recurse") {
        if cas.is_some() {
            return Err(Refusal::bad_request("Conflicting flags: use one of cas and recurse"));
        }
        let names: Vec<String> =
            list(&keys, &key, usize::MAX).await?.into_iter().map(|(name, _)| name).collect();
        for names in names.chunks(REMOVED_AT_ONCE) {
            let removal = keys.transaction().put(REMOVALS, "");
            names.iter().fold(removal, |removal, name| removal.delete(key_of(name))).commit().await?;
        }
        return Ok(Json(true));
    }
    if key.is_empty() {
        return Err(missing_key());
    }
    let verb = if cas.is_some() { Verb::DeleteCas } else { Verb::Delete };
    apply(&state, Operation { verb, key, index: cas.unwrap_or_default(), ..Operation::default() }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_folded() {
        let names = ["base/base/a", "base/base/b", "base/foo", "base/foo/x"];
        assert_eq!(folded(names.into_iter(), "base/", "/"), ["base/base/", "base/foo", "base/foo/"]);
        assert_eq!(folded(names.into_iter(), "base/", "").len(), 4);
        assert_eq!(folded(names.into_iter(), "ba", "/"), ["base/"]);
    }
}
