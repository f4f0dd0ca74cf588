//! `/v1/kv`: keys with flags, conditions and locks.

use crate::answer::{Indexed, Refusal, indexed};
use crate::asked::Asked;
use crate::entry::{About, Entry, KEYS, REMOVALS, done, entry, key_of, removing};
use crate::sessions::{self, Lock};
use crate::state::State;
use crate::waiters::Scope;
use axum::Json;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State as Given};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use client::{Client, Range, Record};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{sleep, timeout_at};

/// No value is longer, in bytes.
const VALUE_BYTES_MAX: usize = 512 << 10;

/// So many keys are removed in one transaction.
const REMOVED_AT_ONCE: usize = 500;

/// The pause after a write of which it is not known whether it took effect.
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) fn routes() -> Router<State> {
    let all = || get(read_all).delete(remove_all);
    Router::new()
        .route("/v1/kv", all())
        .route("/v1/kv/", all())
        .route("/v1/kv/{*key}", get(read).put(write).delete(remove))
        .layer(DefaultBodyLimit::max(VALUE_BYTES_MAX))
}

/// The revision of the last removal.
async fn removed(keys: &Client) -> Result<u64, Refusal> {
    Ok(keys.get(REMOVALS).await?.map_or(1, |found| found.revision.0))
}

async fn list(keys: &Client, prefix: &str) -> Result<Vec<(String, Entry)>, Refusal> {
    let records = keys.scan(Range::prefix(format!("{KEYS}{prefix}"))).collect(usize::MAX).await?;
    let entry = |Record { key, value, version, revision }: Record| {
        let name = String::from_utf8_lossy(&key[KEYS.len()..]).into_owned();
        Ok((name, Entry::read(&value, version, revision)?))
    };
    records.into_iter().map(entry).collect()
}

/// What is found at or below a key, and the revision of its last change.
struct Found {
    index: u64,
    entries: Vec<(String, Entry)>,
}

async fn find(keys: &Client, key: &str, below: bool) -> Result<Found, Refusal> {
    if !below && let Some(entry) = entry(keys, key).await? {
        return Ok(Found { index: entry.revision.0, entries: vec![(key.to_owned(), entry)] });
    }
    // Removals that come after this are news.
    let removed = removed(keys).await?;
    let entries = if below { list(keys, key).await? } else { Vec::new() };
    let index = entries.iter().map(|(_, entry)| entry.revision.0).fold(removed, u64::max);
    Ok(Found { index, entries })
}

async fn read_all(state: Given<State>, asked: Asked) -> Result<Response, Refusal> {
    read(state, Path(String::new()), asked).await
}

async fn read(
    Given(state): Given<State>,
    Path(key): Path<String>,
    asked: Asked,
) -> Result<Response, Refusal> {
    let keys = state.keys();
    let below = asked.says("recurse") || asked.get("keys").is_some();
    if key.is_empty() && !below {
        return Err(Refusal::bad_request("Missing key name"));
    }
    let found = match asked.waits()? {
        None => find(&keys, &key, below).await?,
        Some(waiting) => {
            let scope = if below { Scope::Prefix } else { Scope::Key };
            let mut subscription = state.waiters.subscribe(scope, &key_of(&key));
            loop {
                let found = find(&keys, &key, below).await?;
                if found.index > waiting.index {
                    break found;
                }
                if timeout_at(waiting.until, subscription.changed()).await.is_err() {
                    break Found { index: waiting.index, ..found };
                }
            }
        }
    };
    let Found { index, entries } = found;
    if entries.is_empty() {
        return Ok(Indexed { index, status: StatusCode::NOT_FOUND, value: Value::Null }.into_response());
    }
    if asked.get("keys").is_some() {
        let names = entries.iter().map(|(name, _)| name.as_str());
        return Ok(Indexed::new(
            index,
            json!(folded(names, &key, asked.get("separator").unwrap_or_default())),
        )
        .into_response());
    }
    if asked.says("raw") && !below {
        let value = entries.into_iter().next().map(|(_, entry)| entry.value).unwrap_or_default();
        // Never as a page that a browser would run.
        return Ok((indexed(index), [(CONTENT_TYPE, "text/plain; charset=utf-8")], value).into_response());
    }
    let rows: Vec<Value> = entries.iter().map(|(name, entry)| entry.row(name)).collect();
    Ok(Indexed::new(index, json!(rows)).into_response())
}

/// Names, those with the separator behind the prefix up to there, and each once.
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
    Given(state): Given<State>,
    Path(key): Path<String>,
    asked: Asked,
    value: Bytes,
) -> Result<Json<bool>, Refusal> {
    let keys = state.keys();
    let flags = asked.number("flags")?.unwrap_or_default();
    if let Some(session) = asked.get("acquire") {
        return Ok(Json(sessions::lock(&keys, &key, session, Lock::Acquire, (flags, &value)).await?));
    }
    if let Some(session) = asked.get("release") {
        return Ok(Json(sessions::lock(&keys, &key, session, Lock::Release, (flags, &value)).await?));
    }
    let cas = asked.number("cas")?;
    let at = key_of(&key);
    loop {
        let found = entry(&keys, &key).await?;
        if cas.is_some_and(|cas| cas != found.as_ref().map_or(0, |entry| entry.revision.0)) {
            return Ok(Json(false));
        }
        let about = match &found {
            None => About { flags, ..About::default() },
            Some(entry) => About { flags, created: entry.created(), ..entry.about.clone() },
        };
        if found.as_ref().is_some_and(|entry| entry.about.flags == flags && entry.value == value) {
            // What says the same is no change.
            return Ok(Json(true));
        }
        let write = keys.transaction().when(&at, Entry::unchanged(found.as_ref()));
        if done(write.put(&at, about.with(&value)).commit().await, cas.is_none())? {
            return Ok(Json(true));
        }
    }
}

async fn remove_all(state: Given<State>, asked: Asked) -> Result<Json<bool>, Refusal> {
    remove(state, Path(String::new()), asked).await
}

async fn remove(
    Given(state): Given<State>,
    Path(key): Path<String>,
    asked: Asked,
) -> Result<Json<bool>, Refusal> {
    let keys = state.keys();
    if asked.says("recurse") {
        let names: Vec<String> = list(&keys, &key).await?.into_iter().map(|(name, _)| name).collect();
        for names in names.chunks(REMOVED_AT_ONCE) {
            let removal = keys.transaction().put(REMOVALS, "");
            names.iter().fold(removal, |removal, name| removal.delete(key_of(name))).commit().await?;
        }
        return Ok(Json(true));
    }
    if key.is_empty() {
        return Err(Refusal::bad_request("Missing key name"));
    }
    let cas = asked.number("cas")?;
    loop {
        let Some(found) = entry(&keys, &key).await? else { return Ok(Json(true)) };
        if cas.is_some_and(|cas| cas != found.revision.0) {
            return Ok(Json(false));
        }
        let at = key_of(&key);
        let removal = keys.transaction().when(&at, Entry::unchanged(Some(&found)));
        if done(removing(removal, &key).commit().await, cas.is_none())? {
            return Ok(Json(true));
        }
        sleep(PAUSE).await;
    }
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
