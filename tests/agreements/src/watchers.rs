//! Watchers: each follows all keys from before the first write to the end, and must hear of every change once and in order.

use crate::ground::{Ground, Promise, lock};
use client::{Change, ChangeKind, Client, Error, Revision, ShardId, Watch, WatchTarget};
use common::task::SpawnBoxed;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// How long the last changes may take once everything is mended.
const CATCH_UP_TIME: Duration = Duration::from_secs(30);

/// The interval between checks of the watchers' progress.
const LOOK: Duration = Duration::from_millis(100);

/// The changes that the watchers received, and each one's progress. Dropping it stops the watchers.
pub struct Watchers {
    ground: Arc<dyn Ground>,
    heard: Arc<Mutex<Heard>>,
    _watching: JoinSet<()>,
}

#[derive(Default)]
struct Heard {
    /// What every change was.
    changes: BTreeMap<(ShardId, Revision), (Vec<u8>, ChangeKind)>,
    /// Each watcher's progress in each shard.
    reached: Vec<Reached>,
    /// How many compaction notices the watchers received.
    gaps: usize,
}

/// One watcher's progress.
#[derive(Default)]
struct Reached {
    shards: BTreeMap<ShardId, Revision>,
    /// Whether it received a compaction notice, which may cover any shard from which it has had no change since.
    has_gaps: bool,
}

impl Watchers {
    /// Begins to watch, with each of the clients; nothing may have been written yet.
    ///
    /// # Errors
    /// Where no watch could be begun.
    pub async fn begin(ground: Arc<dyn Ground>, clients: Vec<Client>) -> Result<Self, Error> {
        let (heard, mut watching) = (Arc::new(Mutex::new(Heard::default())), JoinSet::new());
        for (number, client) in clients.into_iter().enumerate() {
            let watch = client.watch(WatchTarget::prefix("")).await?;
            lock(&heard).reached.push(Reached::default());
            watching.spawn_boxed(follow(ground.clone(), heard.clone(), number, watch));
        }
        Ok(Self { ground, heard, _watching: watching })
    }

    /// Waits until all watchers reach these keys' revisions, and reports any that does not; `shard` maps a key to its shard.
    pub async fn hear_all(
        &self,
        client: &Client,
        keys: impl IntoIterator<Item = Vec<u8>>,
        shard: impl Fn(&[u8]) -> ShardId,
    ) {
        let since = Instant::now();
        for key in keys {
            let Ok(Some(value)) = client.get(&key).await else { continue };
            let at = (shard(&key), value.revision);
            while let Some(number) = self.lags_at(at) {
                if since.elapsed() > CATCH_UP_TIME {
                    let key = String::from_utf8_lossy(&key).into_owned();
                    let what = format!("watcher {number} never hears of {key} at {} {}", at.0, at.1);
                    return self.ground.object(Promise::Watches, what);
                }
                sleep(LOOK).await;
            }
        }
    }

    /// A watcher that has not received this change.
    fn lags_at(&self, (shard, revision): (ShardId, Revision)) -> Option<usize> {
        let received = lock(&self.heard);
        received.reached.iter().position(|reached| match reached.shards.get(&shard) {
            Some(reached) => *reached < revision,
            None => !reached.has_gaps,
        })
    }

    /// The number of changes, and of compaction notices.
    pub fn count(&self) -> (usize, usize) {
        let received = lock(&self.heard);
        (received.changes.len(), received.gaps)
    }
}

async fn follow(ground: Arc<dyn Ground>, received: Arc<Mutex<Heard>>, number: usize, mut watch: Watch) {
    loop {
        let response = match watch.next().await {
            Ok(response) => response,
            Err(error) if error.retryable() => {
                ground.note(format_args!("watcher {number} waits: {error}"));
                continue;
            }
            Err(error) => {
                return ground.object(Promise::Refusals, format!("watcher {number} is refused: {error}"));
            }
        };
        let mut received = lock(&received);
        if response.compacted {
            ground.note(format_args!("watcher {number} is told that changes are forgotten"));
            received.reached[number] = Reached { has_gaps: true, ..Reached::default() };
            received.gaps += 1;
        }
        for change in response.changes {
            ground.note(format_args!("watcher {number} hears {} {}", change.shard, change.revision));
            if let Err(what) = received.take(number, change) {
                ground.object(Promise::Watches, format!("watcher {number} {what}"));
            }
        }
    }
}

impl Heard {
    /// Checks a change against those that this watcher and others have received.
    fn take(&mut self, number: usize, change: Change) -> Result<(), String> {
        let Change { kind, key, shard, revision, .. } = change;
        let reached = &mut self.reached[number];
        let before = reached.shards.insert(shard, revision);
        let before = before.or_else(|| (!reached.has_gaps).then_some(Revision(0)));
        if before.is_some_and(|before| before.0 + 1 != revision.0) {
            return Err(format!("hears {shard} at {revision} after {before:?}"));
        }
        let event = (key.to_vec(), kind);
        let first = self.changes.entry((shard, revision)).or_insert_with(|| event.clone());
        if *first != event {
            return Err(format!("hears {event:?} of {shard} at {revision}, another heard {first:?}"));
        }
        Ok(())
    }
}
