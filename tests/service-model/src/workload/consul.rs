//! Consul sessions with a TTL, and the locks that they hold.

use super::expiring::{Expiring, Renewable, run_renewed};
use crate::cluster::Port;
use crate::context::Context;
use crate::model::at_least;
use crate::model::locks::{self, Hold};
use crate::protocol::{Response, unexpected};
use crate::report::Report;
use futures_util::future::{join, join_all};
use serde_json::{Value, json};
use std::io;
use std::time::Duration;

/// The shortest TTL that Consul allows.
const SESSION_TTL: Duration = Duration::from_secs(10);

const LOCKS: usize = 2;
const CLIENTS_PER_LOCK: usize = 2;

/// The probability that a holder stops renewing and leaves its lock to the TTL.
const ABANDON_PROBABILITY: f64 = 0.15;

struct Sessions<'a>(&'a Context);

pub(super) async fn run(context: &Context) -> Report {
    let clients =
        (0..LOCKS * CLIENTS_PER_LOCK).map(|client| contend(context, format!("lock-{}", client % LOCKS)));
    let (sessions, holds) = join(run_renewed(context, &Sessions(context)), join_all(clients)).await;
    Report::merge([sessions, Report::of("Consul locks", locks::check(&holds.concat(), 1))])
}

/// Creates a session and returns its id.
pub(super) async fn create_session(context: &Context, node: usize, session: &Value) -> io::Result<String> {
    let created =
        context.http(node, Port::Consul, "PUT", "/v1/session/create", &session.to_string()).await?.json()?;
    created["ID"].as_str().map(str::to_owned).ok_or_else(|| unexpected(&created))
}

impl Expiring for Sessions<'_> {
    const SUBJECT: &'static str = "Consul sessions";
    const TTL: Duration = SESSION_TTL;

    async fn create(&self, node: usize, number: usize) -> io::Result<String> {
        create_session(self.0, node, &session(&format!("session-{number}"))).await
    }

    async fn read(&self, node: usize, id: &str) -> io::Result<bool> {
        let info = self.0.http(node, Port::Consul, "GET", &format!("/v1/session/info/{id}"), "").await?;
        Ok(!info.json_list()?.is_empty())
    }
}

impl Renewable for Sessions<'_> {
    async fn renew(&self, node: usize, id: &str) -> io::Result<bool> {
        put(self.0, node, &format!("/v1/session/renew/{id}")).await?.found()
    }
}

/// A session without a lock delay, which would hide an early end.
fn session(name: &str) -> Value {
    json!({"Name": name, "TTL": format!("{}s", SESSION_TTL.as_secs()), "LockDelay": "0s"})
}

async fn put(context: &Context, node: usize, path: &str) -> io::Result<Response> {
    context.http(node, Port::Consul, "PUT", path, "").await
}

/// Takes a lock repeatedly, each time with a new session: a late release then cannot end a later hold.
async fn contend(context: &Context, lock: String) -> Vec<Hold> {
    let mut holds = Vec::new();
    while context.is_running() {
        context.sleep_ms(500..=1_500).await;
        let node = context.pick_node();
        let (created, Some(id)) = context.call(node, create_session(context, node, &session(&lock))).await
        else {
            continue;
        };
        let mut until = created.sent + at_least(SESSION_TTL);
        let Some(from) = acquire(context, &lock, &id, until).await else { continue };
        context.sleep_ms(500..=2_500).await;
        let node = context.pick_node();
        if let (renewed, Some(true)) = context.call(node, Sessions(context).renew(node, &id)).await {
            until = renewed.sent + at_least(SESSION_TTL);
        }
        if !context.chance(ABANDON_PROBABILITY) {
            until = until.min(context.now());
            release(context, &lock, &id).await;
        }
        holds.push(Hold { lock: lock.clone(), holder: id, from, until, fencing_token: None });
    }
    holds
}

/// Tries to acquire the lock while the session is certainly alive; returns when the client received it.
async fn acquire(context: &Context, lock: &str, id: &str, session_end: Duration) -> Option<Duration> {
    let path = format!("/v1/kv/{lock}?acquire={id}");
    while context.is_running() && context.now() < session_end {
        let node = context.pick_node();
        if let (span, Some(Value::Bool(true))) =
            context.call(node, async { put(context, node, &path).await?.json() }).await
        {
            return Some(span.received);
        }
        context.sleep_ms(700..=1_500).await;
    }
    None
}

/// Releases the lock or destroys its session. If no node confirms that, the TTL frees the lock.
async fn release(context: &Context, lock: &str, id: &str) {
    let path = match context.chance(0.5) {
        true => format!("/v1/kv/{lock}?release={id}"),
        false => format!("/v1/session/destroy/{id}"),
    };
    for _ in 0..context.node_count {
        let node = context.pick_node();
        if context.call(node, async { put(context, node, &path).await?.success() }).await.1.is_some() {
            return;
        }
    }
}
