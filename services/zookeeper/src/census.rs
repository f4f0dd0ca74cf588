//! Counts the tree's znodes and lists its sessions, for monitors and the console.

use crate::znode_reader::count_descendants;
use client::tree::{KeyRange, RangeOptions, Tree, TreeError, TreeState};
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use trees::znodes::{SessionAttributes, session_key};

/// A count passes every key. In a tree with more than so many, it also serves later revisions for [`COUNT_TTL`].
const SMALL_TREE_KEYS_MAX: u64 = 20_000;
const COUNT_TTL: Duration = Duration::from_secs(5);

/// A node runs one count of each kind at a time, however many monitors ask.
#[derive(Default)]
pub(crate) struct ZnodeCensus {
    all: CachedZnodeCount,
    ephemerals: CachedZnodeCount,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ZnodeCount {
    pub(crate) znodes: u64,
    /// For ephemerals: the sessions that own them.
    pub(crate) owners: u64,
}

pub(crate) struct StoredSession {
    pub(crate) id: i64,
    pub(crate) timeout_ms: u32,
}

/// With the tree's state before the count, and the time of its end.
#[derive(Default)]
struct CachedZnodeCount(Mutex<Option<(ZnodeCount, TreeState, Instant)>>);

impl ZnodeCensus {
    pub(crate) async fn znodes(&self, tree: &Tree, state: &TreeState) -> Result<u64, TreeError> {
        Ok(self.all.get(state, Box::pin(count_all(tree, state.revision))).await?.znodes)
    }

    pub(crate) async fn ephemerals(&self, tree: &Tree, state: &TreeState) -> Result<ZnodeCount, TreeError> {
        self.ephemerals.get(state, Box::pin(count_ephemerals(tree))).await
    }
}

/// Up to `limit` sessions, by id from `first` on.
pub(crate) async fn read_sessions(
    tree: &Tree,
    first: i64,
    limit: usize,
) -> Result<Vec<StoredSession>, TreeError> {
    // In hexadecimal, -1 follows every id.
    let (start, end) = (session_key(first), session_key(-1));
    let options = RangeOptions::default().with_values(false).limit(limit as u64);
    let read = tree.range(KeyRange::Between(&start, &end), options).await?;
    let sessions = read.entries.iter().map(|entry| StoredSession {
        id: entry.counters.lease,
        timeout_ms: proto::decode::<SessionAttributes>(&entry.attributes).map_or(0, |it| it.timeout_ms),
    });
    Ok(sessions.collect())
}

/// The session, if this key is an ephemeral znode. Containers and TTL nodes have a negative lease.
pub(crate) fn ephemeral_owner(lease: i64, key: &[u8]) -> Option<i64> {
    (lease > 0 && key.starts_with(b"/")).then_some(lease)
}

impl CachedZnodeCount {
    async fn get(
        &self,
        state: &TreeState,
        counting: BoxFuture<'_, Result<ZnodeCount, TreeError>>,
    ) -> Result<ZnodeCount, TreeError> {
        let mut cached = self.0.lock().await;
        // A stale replica may have answered, so the count of an unchanged tree expires too.
        if let Some((count, counted, at)) = *cached
            && counted.incarnation == state.incarnation
            && at.elapsed() < COUNT_TTL
            && (counted.revision >= state.revision || counted.keys.min(state.keys) > SMALL_TREE_KEYS_MAX)
        {
            return Ok(count);
        }
        let count = counting.await?;
        *cached = Some((count, *state, Instant::now()));
        Ok(count)
    }
}

async fn count_all(tree: &Tree, revision: u64) -> Result<ZnodeCount, TreeError> {
    Ok(ZnodeCount { znodes: 1 + count_descendants(tree, "/", revision).await?, owners: 0 })
}

async fn count_ephemerals(tree: &Tree) -> Result<ZnodeCount, TreeError> {
    let (mut scan, mut count, mut last_owner) = (tree.scan_leased_keys(), ZnodeCount::default(), None);
    while let Some(page) = scan.next_page().await? {
        for owner in page.iter().filter_map(|(lease, key)| ephemeral_owner(*lease, key)) {
            count.znodes += 1;
            count.owners += u64::from(last_owner.replace(owner) != Some(owner));
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A small tree is counted after each change, and a large one once in a while.
    #[tokio::test(start_paused = true)]
    async fn monitors_share_the_count_of_a_large_tree() {
        let (cache, mut state) = (CachedZnodeCount::default(), TreeState::default());
        for (keys, pause_s, expected) in
            [(1, 0, 1), (2, 0, 2), (200_000, 0, 200_000), (200_001, 4, 200_000), (200_002, 1, 200_002)]
        {
            tokio::time::advance(Duration::from_secs(pause_s)).await;
            (state.keys, state.revision) = (keys, keys);
            let counting = std::future::ready(Ok(ZnodeCount { znodes: keys, owners: 0 }));
            assert_eq!(cache.get(&state, Box::pin(counting)).await.unwrap().znodes, expected);
        }
    }
}
