//! `/v1/session`, and the locks that sessions hold on keys.
//!
//! A session is a key, on a lease where it has a time to live. What it holds says so, and is listed under its name: once it has
//! ended, one node at a time lets all of it go. Who wants to lock such a key earlier does that by itself.

use crate::answer::{Indexed, Refusal};
use crate::asked::{Asked, index_of};
use crate::entry::{About, Entry, done, entry, key_of, removing};
use crate::fields::{Fields, ms};
use crate::rows::{ALIVE, NODE, uuid};
use crate::session_checks::SessionCheck;
use crate::state::State;
use crate::waiters::Scope;
use axum::body::Bytes;
use axum::extract::{Path, State as Given};
use axum::routing::{get, put};
use axum::{Json, Router};
use client::{Client, Error, Expect, LeaseId, Range, Record};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout_at;

pub(crate) const SESSIONS: &str = "{consul}/sessions/";

/// A key for each that a session holds, below its name, with what becomes of it.
const HELD: &str = "{consul}/held/";

/// Keys that were let go of against their holder's will, for as long as nobody may lock them.
const DELAYS: &str = "{consul}/delays/";

/// How long a session that is not renewed may want to live.
const TTL_MIN: Duration = Duration::from_secs(10);
const TTL_MAX: Duration = Duration::from_secs(86_400);

/// A key is not locked again for so long after its holder was lost, unless the session says otherwise; and at most.
const DELAY: Duration = Duration::from_secs(15);
const DELAY_MAX: Duration = Duration::from_secs(60);

/// Clients in other languages mean seconds by numbers below this.
const SECONDS_MAX: u64 = 1_000;

pub(crate) fn routes() -> Router<State> {
    Router::new()
        .route("/v1/session/create", put(create))
        .route("/v1/session/destroy/{id}", put(destroy))
        .route("/v1/session/renew/{id}", put(renew))
        .route("/v1/session/info/{id}", get(info))
        .route("/v1/session/node/{node}", get(of_node))
        .route("/v1/session/list", get(list))
}

/// What becomes of a key once its session has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Terms {
    /// It is removed, and not only let go.
    deletes: bool,
    /// For how long nobody may lock it then.
    delay_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    name: String,
    node: String,
    /// Checks of that node's with which it ends.
    checks: Vec<String>,
    terms: Terms,
    ttl: String,
    /// The lease that it lives by; 0 where it lives until it is destroyed.
    lease: u64,
}

impl Session {
    pub(crate) fn checks(&self) -> impl Iterator<Item = SessionCheck> {
        self.checks.iter().map(|name| SessionCheck { name: name.clone(), node: self.node.clone() })
    }

    fn row(&self, id: &str, revision: u64) -> Value {
        json!({
            "ID": id, "Name": self.name, "Node": self.node, "LockDelay": self.terms.delay_ms * 1_000_000,
            "Behavior": if self.terms.deletes { "delete" } else { "release" }, "TTL": self.ttl,
            "NodeChecks": self.checks, "Checks": self.checks, "ServiceChecks": null,
            "CreateIndex": revision, "ModifyIndex": revision,
        })
    }
}

async fn create(Given(state): Given<State>, _asked: Asked, body: Bytes) -> Result<Json<Value>, Refusal> {
    let mut told = Fields::read(&body)?;
    let node = told.text("node")?.unwrap_or_else(|| NODE.to_owned());
    if node != NODE && state.registry.machine_fields(&node).await?.is_none_or(|fields| fields.is_empty()) {
        return Err(Refusal::failed("Missing node registration"));
    }
    let checks: Vec<String> = match [told.any("checks"), told.any("nodechecks")].into_iter().flatten().next()
    {
        None => vec![ALIVE.to_owned()],
        Some(checks) => serde_json::from_value(checks)
            .map_err(|_| Refusal::bad_request("Request decode failed: checks must be a list of strings"))?,
    };
    for check in &checks {
        if !(SessionCheck { name: check.clone(), node: node.clone() }).is_healthy(&state).await? {
            return Err(Refusal::failed(format!("Missing check '{check}' registration, or it is critical")));
        }
    }
    let deletes = match told.text("behavior")?.as_deref() {
        None | Some("release") => false,
        Some("delete") => true,
        Some(other) => return Err(Refusal::bad_request(format!("Invalid Behavior setting '{other}'"))),
    };
    let delay = match told.any("lockdelay") {
        None => DELAY,
        Some(Value::Number(number)) => match number.as_u64().unwrap_or_default() {
            seconds @ ..SECONDS_MAX => Duration::from_secs(seconds),
            nanoseconds => Duration::from_nanos(nanoseconds),
        },
        Some(Value::String(text)) => crate::fields::time(&text)
            .ok_or_else(|| Refusal::bad_request("Request decode failed: invalid LockDelay"))?,
        Some(_) => return Err(Refusal::bad_request("Request decode failed: invalid LockDelay")),
    };
    let ttl = told.any("ttl").and_then(|ttl| ttl.as_str().map(str::to_owned)).unwrap_or_default();
    let lifetime = crate::fields::time(&ttl).filter(|ttl| !ttl.is_zero());
    if (lifetime.is_none() && !matches!(ttl.as_str(), "" | "0" | "0s"))
        || lifetime.is_some_and(|lifetime| !(TTL_MIN..=TTL_MAX).contains(&lifetime))
    {
        return Err(Refusal::bad_request(format!(
            "Invalid Session TTL '{ttl}', must be between [10s=24h0m0s]"
        )));
    }
    let mut session = Session {
        name: told.text("name")?.unwrap_or_default(),
        node,
        checks,
        terms: Terms { deletes, delay_ms: ms(delay.min(DELAY_MAX)) },
        ttl,
        lease: 0,
    };
    let keys = state.keys();
    let id = uuid(rand::random());
    let key = format!("{SESSIONS}{id}");
    let write = keys.transaction();
    let write = match lifetime {
        None => write.put(&key, stored(&session)),
        Some(lifetime) => {
            let lease = keys.lease_near(&key, lifetime).await?.id();
            session.lease = lease.0;
            write.put_leased(&key, stored(&session), lease)
        }
    };
    // Nobody knows the id yet: where it is not known whether it is there, another will do.
    write.commit().await?;
    Ok(Json(json!({ "ID": id })))
}

fn stored(session: &Session) -> Vec<u8> {
    serde_json::to_vec(session).expect("numbers and strings are always JSON")
}

async fn find(keys: &Client, id: &str) -> Result<Option<(Session, u64)>, Refusal> {
    let found = keys.get(format!("{SESSIONS}{id}")).await?;
    let session = found.map(|found| Ok((serde_json::from_slice(&found.bytes)?, found.revision.0)));
    session.transpose().map_err(|error: serde_json::Error| Refusal::failed(format!("session {id}: {error}")))
}

async fn destroy(
    Given(state): Given<State>,
    Path(id): Path<String>,
    _asked: Asked,
) -> Result<Json<bool>, Refusal> {
    end(&state.keys(), &id).await?;
    Ok(Json(true))
}

async fn renew(
    Given(state): Given<State>,
    Path(id): Path<String>,
    _asked: Asked,
) -> Result<Json<Value>, Refusal> {
    let keys = state.keys();
    let gone = || Refusal::not_found(format!("Session id '{id}' not found"));
    let (session, revision) = find(&keys, &id).await?.ok_or_else(gone)?;
    if session.lease != 0 {
        match keys.resume_lease(LeaseId(session.lease)).await {
            Ok(_) => {}
            Err(Error::NotFound) => return Err(gone()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Json(json!([session.row(&id, revision)])))
}

pub(crate) async fn all(keys: &Client) -> Result<Vec<(String, Session, u64)>, Refusal> {
    let records = keys.scan(Range::prefix(SESSIONS)).collect(usize::MAX).await?;
    let session = |Record { key, value, revision, .. }: Record| {
        let id = String::from_utf8_lossy(&key[SESSIONS.len()..]).into_owned();
        Some((id, serde_json::from_slice(&value).ok()?, revision.0))
    };
    Ok(records.into_iter().filter_map(session).collect())
}

/// The sessions that are meant, among all or the one with that `id`, once that is news to the caller.
async fn rows(
    state: &State,
    asked: &Asked,
    id: Option<&str>,
    is_meant: impl Fn(&Session) -> bool,
) -> Result<Indexed, Refusal> {
    let (keys, waits) = (state.keys(), asked.waits()?);
    let mut subscription = match id {
        Some(id) => state.waiters.subscribe(Scope::Key, &format!("{SESSIONS}{id}")),
        None => state.waiters.subscribe(Scope::Prefix, SESSIONS),
    };
    loop {
        let found = match id {
            Some(id) => Vec::from_iter(
                find(&keys, id).await?.map(|(session, revision)| (id.to_owned(), session, revision)),
            ),
            None => all(&keys).await?,
        };
        let meant = found.iter().filter(|(_, session, _)| is_meant(session));
        let value =
            json!(meant.map(|(id, session, revision)| session.row(id, *revision)).collect::<Vec<_>>());
        let Some(waiting) = waits.filter(|waiting| waiting.knows(&value)) else {
            let count = *state.catalogue.changes().borrow();
            return Ok(Indexed::new(index_of(&value, count), value));
        };
        if timeout_at(waiting.until, subscription.changed()).await.is_err() {
            return Ok(Indexed::new(waiting.index, value));
        }
    }
}

async fn info(Given(state): Given<State>, Path(id): Path<String>, asked: Asked) -> Result<Indexed, Refusal> {
    rows(&state, &asked, Some(&id), |_| true).await
}

async fn of_node(
    Given(state): Given<State>,
    Path(node): Path<String>,
    asked: Asked,
) -> Result<Indexed, Refusal> {
    rows(&state, &asked, None, |session| session.node == node).await
}

async fn list(Given(state): Given<State>, asked: Asked) -> Result<Indexed, Refusal> {
    rows(&state, &asked, None, |_| true).await
}

/// What is wanted of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lock {
    Acquire,
    Release,
}

/// Locks a key for a session, or lets it go, and sets its flags and value. False where it is not the session's to do so.
pub(crate) async fn lock(
    keys: &Client,
    key: &str,
    id: &str,
    wanted: Lock,
    (flags, value): (u64, &[u8]),
) -> Result<bool, Refusal> {
    let at = key_of(key);
    let (session, delay, held) =
        (format!("{SESSIONS}{id}"), format!("{DELAYS}{key}"), format!("{HELD}{id}/{key}"));
    loop {
        let terms = find(keys, id).await?.map(|(session, _)| session.terms);
        if wanted == Lock::Acquire && terms.is_none() {
            return Err(Refusal::failed(format!("invalid session {id:?}")));
        }
        let found = entry(keys, key).await?;
        let holder = found.as_ref().and_then(|entry| entry.about.session.clone());
        let mut about = found
            .as_ref()
            .map(|entry| About { created: entry.created(), ..entry.about.clone() })
            .unwrap_or_default();
        about.flags = flags;
        let write = keys.transaction().when(&at, Entry::unchanged(found.as_ref()));
        let write = match (wanted, holder) {
            (Lock::Release, Some(holder)) if holder == id => {
                about.session = None;
                write.delete(&held)
            }
            (Lock::Release, _) => return Ok(false),
            (Lock::Acquire, Some(holder)) if holder == id => write.when(&session, Expect::Present),
            (Lock::Acquire, Some(holder)) => {
                if find(keys, &holder).await?.is_some() {
                    return Ok(false);
                }
                let_go(keys, &holder, key).await?;
                continue;
            }
            (Lock::Acquire, None) => {
                if keys.get(&delay).await?.is_some() {
                    return Ok(false);
                }
                about.session = Some(id.to_owned());
                about.locks += 1;
                let terms = serde_json::to_vec(&terms).expect("numbers are always JSON");
                write.when(&session, Expect::Present).when(&delay, Expect::Absent).put(&held, terms)
            }
        };
        // Who holds the key already may lock it again; who has let it go may not do so twice.
        if done(write.put(&at, about.with(value)).commit().await, wanted == Lock::Acquire)? {
            return Ok(true);
        }
    }
}

/// Ends a session and lets all go that it holds.
async fn end(keys: &Client, id: &str) -> Result<(), Refusal> {
    // From here on it can lock nothing any more.
    match keys.delete(format!("{SESSIONS}{id}")).await {
        Ok(_) | Err(Error::NotFound) => {}
        Err(error) => return Err(error.into()),
    }
    release_all(keys, id).await
}

/// Releases the keys of a session that has ended.
pub(crate) async fn release_all(keys: &Client, id: &str) -> Result<(), Refusal> {
    let prefix = format!("{HELD}{id}/");
    for record in keys.scan(Range::prefix(&prefix)).collect(usize::MAX).await? {
        let_go(keys, id, &String::from_utf8_lossy(&record.key[prefix.len()..])).await?;
    }
    Ok(())
}

/// Takes a key from a session that has ended.
async fn let_go(keys: &Client, id: &str, key: &str) -> Result<(), Refusal> {
    let (at, held) = (key_of(key), format!("{HELD}{id}/{key}"));
    loop {
        let Some(record) = keys.get(&held).await? else { return Ok(()) };
        let terms: Terms = serde_json::from_slice(&record.bytes)
            .map_err(|error| Refusal::failed(format!("what becomes of {key} is not known: {error}")))?;
        let found = entry(keys, key).await?;
        let write = keys.transaction().when(&at, Entry::unchanged(found.as_ref())).delete(&held);
        let write = match found {
            Some(entry) if entry.about.session.as_deref() == Some(id) => {
                let about = About { session: None, created: entry.created(), ..entry.about.clone() };
                let write = match terms.deletes {
                    true => removing(write, key),
                    false => write.put(&at, about.with(&entry.value)),
                };
                match terms.delay_ms {
                    0 => write,
                    delay_ms => write.put_for(format!("{DELAYS}{key}"), "", Duration::from_millis(delay_ms)),
                }
            }
            _ => write,
        };
        if done(write.commit().await, true)? {
            return Ok(());
        }
    }
}

/// Releases the keys of all sessions that have ended. Those in `alive` were just listed and are not read again.
pub(crate) async fn release_orphans(keys: &Client, alive: &BTreeSet<String>) -> Result<(), Refusal> {
    for record in keys.scan(Range::prefix(HELD)).collect(usize::MAX).await? {
        let name = String::from_utf8_lossy(&record.key[HELD.len()..]).into_owned();
        let Some((id, key)) = name.split_once('/') else { continue };
        // One that began since the list was made is not on it.
        if !alive.contains(id) && find(keys, id).await?.is_none() {
            let_go(keys, id, key).await?;
        }
    }
    Ok(())
}
