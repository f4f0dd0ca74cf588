//! Heartbeats by UDP: a member stays alive for its TTL after each, and one that waited out a pause revives no member.

use super::expiring::{Expiring, Renewable, run_renewed};
use crate::cluster::Port;
use crate::context::Context;
use crate::model::expiry::{self, StaleHeartbeat};
use crate::protocol::unexpected;
use crate::report::Report;
use futures_util::future::join;
use serde_json::{Value, json};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const TTL_MS: u64 = 4_000;

/// No node acknowledges a datagram. So each heartbeat adds its own number of milliseconds to the TTL, below this bound, and counts
/// as acknowledged once the list of members shows that TTL.
const TTL_MARKS: u64 = 500;

/// The TTL of heartbeats for paused nodes, and how long the pause must last after one for it to count as stale.
const STALE_TTL_MS: u64 = 2_000;
const STALE_AFTER: Duration = Duration::from_millis(STALE_TTL_MS + 1_000);

struct Heartbeats<'a> {
    context: &'a Context,
    sent: AtomicU64,
}

pub(super) async fn run(context: &Context) -> Report {
    let heartbeats = Heartbeats { context, sent: AtomicU64::new(0) };
    let (alive, stale) = join(run_renewed(context, &heartbeats), send_to_paused_nodes(context)).await;
    Report::merge([alive, Report::of("members", expiry::check_stale_heartbeats(&stale))])
}

impl Heartbeats<'_> {
    /// Sends a heartbeat and waits until the cluster has recorded it.
    async fn beat(&self, node: usize, member: &str) -> io::Result<()> {
        let ttl_ms = TTL_MS + self.sent.fetch_add(1, Ordering::Relaxed) % TTL_MARKS;
        let deadline = self.context.now() + Self::TTL;
        send(self.context, node, member, ttl_ms).await?;
        loop {
            self.context.sleep_ms(300..=600).await;
            let members = list(self.context, node).await?;
            if members[member]["ttl_ms"] == ttl_ms {
                return Ok(());
            }
            if self.context.now() > deadline {
                return Err(unexpected(members));
            }
        }
    }
}

impl Expiring for Heartbeats<'_> {
    const SUBJECT: &'static str = "members";
    const TTL: Duration = Duration::from_millis(TTL_MS);

    async fn create(&self, node: usize, number: usize) -> io::Result<String> {
        let member = format!("member-{number}");
        self.beat(node, &member).await?;
        Ok(member)
    }

    async fn read(&self, node: usize, member: &str) -> io::Result<bool> {
        Ok(list(self.context, node).await?.get(member).is_some())
    }
}

impl Renewable for Heartbeats<'_> {
    async fn renew(&self, node: usize, member: &str) -> io::Result<bool> {
        self.beat(node, member).await.map(|()| true)
    }
}

async fn send(context: &Context, node: usize, member: &str, ttl_ms: u64) -> io::Result<()> {
    let heartbeat = json!({"id": member, "ttl_ms": ttl_ms}).to_string();
    context.cluster.send_datagram(node, Port::Members, heartbeat.as_bytes()).await
}

async fn list(context: &Context, node: usize) -> io::Result<Value> {
    context.http(node, Port::Http, "GET", "/v1/members", "").await?.json()
}

/// Sends paused nodes one heartbeat each of new members, and watches for those members. Returns the heartbeats that were stale when
/// their node resumed.
async fn send_to_paused_nodes(context: &Context) -> Vec<StaleHeartbeat> {
    let mut heartbeats = Vec::<(usize, StaleHeartbeat)>::new();
    while context.is_running() {
        for node in (0..context.node_count).filter(|node| context.is_paused(*node)) {
            let (member, sent) = (format!("stale-{}", heartbeats.len()), context.now());
            if context.ok(node, send(context, node, &member, STALE_TTL_MS).await).is_some() {
                heartbeats.push((node, StaleHeartbeat { member, sent, listed: None }));
            }
        }
        let node = context.pick_node();
        if let (span, Some(members)) = context.call(node, list(context, node)).await {
            for (_, heartbeat) in
                heartbeats.iter_mut().filter(|(_, beat)| members.get(&beat.member).is_some())
            {
                heartbeat.listed.get_or_insert(span);
            }
        }
        context.sleep_ms(600..=1_200).await;
    }
    let timeline = context.timeline();
    heartbeats.retain(|(node, beat)| timeline.was_paused(*node, beat.sent, beat.sent + STALE_AFTER));
    heartbeats.into_iter().map(|(_, heartbeat)| heartbeat).collect()
}
