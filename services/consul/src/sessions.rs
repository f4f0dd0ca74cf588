//! `/v1/session`: creating, renewing, listing and ending sessions.

use crate::agent_lookup::find_check;
use crate::answer::{Indexed, Refusal};
use crate::asked::{Asked, count_after, index_of};
use crate::caller::Caller;
use crate::locks::EndedSession;
use crate::rows::{ALIVE, NODE, uuid};
use crate::session_record::{SESSIONS, Session, all, find, session_key};
use crate::session_request::SessionRequest;
use crate::state::State;
use crate::waiters::Scope;
use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use client::{Client, Error, LeaseId};
use serde_json::{Value, json};
use service_host::ListenerRoutes;
use service_registry::Status;
use tokio::time::timeout_at;

pub(crate) fn routes() -> ListenerRoutes<State> {
    ListenerRoutes::new("https://developer.hashicorp.com/consul/api-docs/session")
        .route("PUT /v1/session/create", create, "Create a session")
        .route("PUT /v1/session/destroy/{id}", destroy, "Destroy a session")
        .route("PUT /v1/session/renew/{id}", renew, "Renew a session's TTL")
        .route("GET /v1/session/info/{id}", info, "Read a session")
        .route("GET /v1/session/node/{node}", of_node, "List a node's sessions")
        .route("GET /v1/session/list", list, "List all sessions")
}

/// Ends the sessions of a node that was removed from the catalog.
pub(crate) async fn end_on_node(keys: &Client, node: &str) -> Result<(), Refusal> {
    for (id, ..) in all(keys).await?.iter().filter(|(_, session, _)| session.node == node) {
        end(keys, id).await?;
    }
    Ok(())
}

async fn create(state: State, caller: Caller, body: Bytes) -> Result<Json<Value>, Refusal> {
    let SessionRequest { mut session, lifetime } = SessionRequest::parse(&body)?;
    if session.node.eq_ignore_ascii_case(NODE) {
        NODE.clone_into(&mut session.node);
        for name in session.checks.iter().filter(|name| *name != ALIVE && caller.node != NODE) {
            let found = find_check(&state, &caller, name).await?.filter(|found| found.node != NODE);
            session.check_nodes.extend(found.map(|found| (name.clone(), found.node)));
        }
    } else if state.registry.machine_fields(&session.node).await?.is_none_or(|fields| fields.is_empty()) {
        return Err(Refusal::failed("Missing node registration"));
    }
    for check in session.checks() {
        let name = &check.name;
        match check.status(&state).await? {
            None => return Err(Refusal::failed(format!("Missing check '{name}' registration"))),
            Some(Status::Critical) => {
                return Err(Refusal::failed(format!("Check '{name}' is in critical state")));
            }
            Some(Status::Passing | Status::Warning) => {}
        }
    }
    let (keys, id) = (state.keys(), uuid(rand::random()));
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

async fn destroy(state: State, Path(id): Path<String>) -> Result<Json<bool>, Refusal> {
    end(&state.keys(), &id).await?;
    Ok(Json(true))
}

async fn renew(state: State, Path(id): Path<String>) -> Result<Json<Value>, Refusal> {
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

/// Runs a possibly blocking query for the matching sessions, among all or only the one with `id`.
async fn rows(
    state: &State,
    asked: &Asked,
    id: Option<&str>,
    is_meant: impl Fn(&Session) -> bool,
) -> Result<Indexed, Refusal> {
    asked.refuse(&["filter", "peer"])?;
    let (keys, waits) = (state.keys(), asked.waits()?);
    let mut subscription = match id {
        Some(id) => state.waiters.subscribe(Scope::Key, &session_key(id)),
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
            return Ok(Indexed { index: index_of(&value, count_after(waits, count)), value });
        };
        if timeout_at(waiting.until, subscription.changed()).await.is_err() {
            return Ok(Indexed { index: waiting.index, value });
        }
    }
}

async fn info(state: State, Path(id): Path<String>, asked: Asked) -> Result<Indexed, Refusal> {
    rows(&state, &asked, Some(&id), |_| true).await
}

async fn of_node(state: State, Path(node): Path<String>, asked: Asked) -> Result<Indexed, Refusal> {
    rows(&state, &asked, None, |session| session.node.eq_ignore_ascii_case(&node)).await
}

async fn list(state: State, asked: Asked) -> Result<Indexed, Refusal> {
    rows(&state, &asked, None, |_| true).await
}

/// Ends a session and releases its keys.
async fn end(keys: &Client, id: &str) -> Result<(), Refusal> {
    // After this delete the session can acquire no more locks.
    match keys.delete(session_key(id)).await {
        Ok(_) | Err(Error::NotFound) => {}
        Err(error) => return Err(error.into()),
    }
    EndedSession::new(keys, id).release_all().await
}
