//! The lock of `service-recipes`, with one client for each node.

use crate::context::Context;
use crate::model::at_least;
use crate::model::locks::{self, Hold};
use crate::report::Report;
use futures_util::future::join_all;
use service_recipes::{Held, Lock};
use std::io;
use std::time::Duration;
use tokio::time::timeout_at;

const LOCK: &str = "model";
const TTL: Duration = Duration::from_secs(4);

pub(super) async fn run(context: &Context) -> Report {
    let holds = join_all((0..context.node_count).map(|node| contend(context, node))).await;
    Report::of("recipe lock", locks::check(&holds.concat(), 1))
}

async fn contend(context: &Context, node: usize) -> Vec<Hold> {
    let lock = Lock::new(&context.cluster.client(node), LOCK).ttl(TTL);
    let (end, mut holds) = (context.origin + context.duration, Vec::new());
    while context.is_running() {
        context.sleep_ms(500..=2_000).await;
        let Ok(acquired) = timeout_at(end, lock.acquire()).await else { break };
        let Some(held) = context.ok(node, acquired.map_err(io::Error::other)) else { continue };
        let (from, fencing_token) = (context.now(), Some(held.token()));
        let until = hold(context, &held).await;
        holds.push(Hold {
            lock: LOCK.to_owned(),
            holder: format!("client-{node}"),
            from,
            until,
            fencing_token,
        });
        if let Ok(released) = timeout_at(end, held.release()).await {
            context.ok(node, released.map_err(io::Error::other));
        }
    }
    holds
}

/// Holds the lock for a while, at times across renewals, and returns until when it was guaranteed. A later loss does not withdraw
/// what `until` has promised.
async fn hold(context: &Context, held: &Held) -> Duration {
    let release_at = context.now() + TTL.mul_f64(context.random(0.05..0.7));
    let mut promised = Duration::ZERO;
    while context.now() < release_at {
        promised = promised.max(held.until().saturating_duration_since(context.origin));
        context.sleep_ms(100..=200).await;
    }
    context.now().min(promised.saturating_sub(TTL - at_least(TTL)))
}
