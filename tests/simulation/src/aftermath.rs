//! Liveness checks, which can run only after all faults have healed: transactions that lock a key do not starve its writer, and a
//! key with a TTL expires on time even if all nodes restart.

use crate::fleet::Fleet;
use crate::plan::SHARDS;
use crate::report::Check;
use client::{Client, WritePrecondition};
use common::task::SpawnBoxed;
use proto::{ShardId, shard_of};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How many transactions are in flight at once, and for how long before the writer starts.
const TRANSACTIONS: u64 = 32;
const LEAD: Duration = Duration::from_millis(300);

/// How long a write may take among them.
const WRITE_TIME_MAX: Duration = Duration::from_secs(2);

/// How long a key lives, and when nodes begin to be restarted.
const TTL: Duration = Duration::from_secs(60);
const BEFORE_RESTARTS: Duration = Duration::from_secs(50);

/// By how much one restart may prolong its life: a leader logs the time every 5 s, and its node is down for a while.
const LENT_MAX: Duration = Duration::from_secs(7);

/// How long a restarted node may take until the next one is restarted.
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// A writer writes a key on which transactions rely all the time.
pub async fn write_among_transactions(fleet: &Fleet, client: &Client) {
    // The last of a transaction's shards decides, and locks nothing: the key is in the first one.
    let in_first = |name: &String| shard_of(name.as_bytes(), SHARDS) == ShardId(0);
    let mut names = (0..).map(|number| format!("relied on {number}"));
    let key = names.find(in_first).expect("some name hashes to each shard");
    if let Err(error) = client.put(&key, "before").await {
        return fleet.violations.add(Check::Rest, format!("a key cannot be written: {error}"));
    }
    let mut working = JoinSet::new();
    for number in 0..TRANSACTIONS {
        let (client, key) = (client.clone(), key.clone());
        working.spawn_boxed(async move {
            loop {
                let transaction = client.transaction().when(&key, WritePrecondition::Present);
                // Refused or not, there is always the next.
                drop(transaction.put(format!("relying {number}"), "done").commit().await);
            }
        });
    }
    sleep(LEAD).await;
    let written = timeout(WRITE_TIME_MAX, client.put(&key, "after")).await;
    if !matches!(written, Ok(Ok(_))) {
        let what =
            format!("a write among {TRANSACTIONS} transactions within {WRITE_TIME_MAX:?}: {written:?}");
        fleet.violations.add(Check::Fairness, what);
    }
    working.shutdown().await;
}

/// Restarts all nodes, one after the other, while a key with a time to live is there and nothing is written.
pub async fn expire_over_restarts(fleet: &Arc<Fleet>, client: &Client) {
    const KEY: &str = "for a while";
    if let Err(error) = client.transaction().put_for(KEY, "value", TTL).commit().await {
        return fleet.violations.add(Check::Rest, format!("a key cannot be written: {error}"));
    }
    let written = Instant::now();
    sleep(BEFORE_RESTARTS).await;
    let mut until = written + TTL + RESTART_PAUSE;
    for node in fleet.up() {
        fleet.crash(node, fleet.plan.seed, false).await;
        fleet.start_or_lose(node).await;
        sleep(RESTART_PAUSE).await;
        until += LENT_MAX;
    }
    loop {
        match client.get(KEY).await {
            Ok(None) if written.elapsed() < TTL => {
                return fleet
                    .violations
                    .add(Check::Expiry, format!("a key has gone after {:?}", written.elapsed()));
            }
            Ok(None) => return,
            _ if Instant::now() > until => {
                let what = format!("a key is there after {:?}, not {TTL:?}", written.elapsed());
                return fleet.violations.add(Check::Expiry, what);
            }
            _ => sleep(Duration::from_millis(500)).await,
        }
    }
}
