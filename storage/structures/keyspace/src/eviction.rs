//! Evicts keys from a database whose quota has refused a write.
//!
//! ```text
//!   refused writes ──▶ one round for all: read the usage ──▶ sample keys ──▶ read the policy ──▶ delete the worst ──▶ writes retry
//! ```
//! Keys are stored in the order of their hashes, so consecutive ones are a random sample. A round deletes a head on condition that
//! it is unchanged since the sample. It works in one space, and its task is dropped after a pause, so it never acts on an old policy.
//! While a group has no quorum, it takes the keys of the others.

use crate::events::{EventClass, KeyEvent};
use crate::eviction_policy::{EvictionOrder, EvictionPolicy};
use crate::gc_marker::{encode_marker, expiry_marker_key};
use crate::head_scan::{ScannedHead, scan_available_heads};
use crate::key_layout::{ORDER_BITS, format_hash_prefix};
use crate::key_monitor::KeyMonitor;
use crate::key_usage::usage_hash;
use crate::peers::post_to_peers;
use crate::quota::{StoredSize, read_usage};
use crate::sweep::{item_range, process_due_markers, remove_items, unchanged_precondition};
use client::{Client, Error, WritePrecondition};
use common::sort::SortIndirect;
use futures_util::future::join_all;
use service_host::{CLOCK_KEY, Host};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// A write fails after this many rounds, or if one takes this long.
pub(crate) const EVICTION_ROUNDS_MAX: u32 = 32;
const ROUND_TIMEOUT: Duration = Duration::from_secs(15);

/// A write waits this long for each of its earlier rounds: the node that refuses it may know a usage that is a second old.
const BACKOFF_STEP: Duration = Duration::from_millis(5);

const WAITING_WRITES_MAX: usize = 1_024;

/// A round frees this part of the quota beyond what its writes need, so that few writes meet the quota.
const HEADROOM_DIVISOR: u64 = 32;
const HEADROOM_MAX: StoredSize = StoredSize { records: 2_048, bytes: 2 << 20 };

/// How long a round collects garbage or takes samples; and how long, once only headroom is missing.
const ROUND_TIME: Duration = Duration::from_secs(1);
const HEADROOM_TIME: Duration = Duration::from_millis(50);

/// Of this many sampled keys, at most one is evicted.
const SAMPLES_PER_VICTIM: usize = 8;
const SAMPLE_KEYS_MIN: usize = 16;

/// A sample ends with the page that reaches one of these.
const SAMPLE_KEYS_MAX: usize = 4_096;
const SAMPLE_NAME_BYTES_MAX: usize = 1 << 20;

/// How many collections' items are removed at a time. Each holds a page.
const CONCURRENT_COLLECTIONS_MAX: usize = 16;

/// A round ignores the usage that a slower node has seen, and a slower reading of the time.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// What a write adds, and the channel for whether it should be tried again.
type RoomRequest = (StoredSize, oneshot::Sender<bool>);

/// The writes of a node that wait for room in one database.
#[derive(Debug)]
pub(crate) struct EvictionQueue {
    sender: mpsc::Sender<RoomRequest>,
    receiver: Mutex<mpsc::Receiver<RoomRequest>>,
    pub(crate) evicted_keys: AtomicU64,
}

/// Serves an [`EvictionQueue`].
pub(crate) struct Evictor<'a> {
    pub(crate) host: &'a Host,
    pub(crate) monitor: &'a KeyMonitor,
    pub(crate) queue: &'a EvictionQueue,
    pub(crate) db: u16,
    pub(crate) space: &'a str,
    pub(crate) keys: Client,
}

/// A sampled key, without its value.
struct EvictionCandidate {
    key: Vec<u8>,
    place: Vec<u8>,
    unchanged: WritePrecondition,
    collection_id: Option<u64>,
    expires_at_ms: u64,
    size: StoredSize,
    idle_ms: u64,
    uses: u64,
}

/// The outcome of deleting a victim's head.
enum HeadDeletion {
    /// `marker` is the key of the marker for its items.
    Done {
        marker: Option<Vec<u8>>,
    },
    AlreadyGone,
    Changed,
}

impl EvictionQueue {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_WRITES_MAX);
        Self { sender, receiver: Mutex::new(receiver), evicted_keys: AtomicU64::new(0) }
    }

    /// Waits for a round; returns whether a write that adds `need` may fit now.
    pub(crate) async fn make_room(&self, need: StoredSize, earlier_rounds: u32) -> bool {
        sleep(BACKOFF_STEP * earlier_rounds).await;
        let (reply, verdict) = oneshot::channel();
        // A round that a pause has cancelled sends no verdict.
        let round = async { self.sender.send((need, reply)).await.is_ok() && verdict.await.unwrap_or(true) };
        timeout(ROUND_TIMEOUT, round).await.unwrap_or(false)
    }
}

impl Evictor<'_> {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let (mut receiver, mut requests) = (self.queue.receiver.lock().await, Vec::new());
        let mut cursor = format_hash_prefix(rand::random::<u64>() >> (64 - ORDER_BITS));
        while receiver.recv_many(&mut requests, WAITING_WRITES_MAX).await > 0 {
            requests.retain(|(_, reply)| !reply.is_closed());
            let needs: Vec<_> = requests.iter().map(|(need, _)| *need).collect();
            let room = Box::pin(self.run_round(needs, &mut cursor)).await.unwrap_or_else(|error| {
                tracing::warn!(space = self.space, %error, "cannot evict keys; writes at the quota fail");
                StoredSize::default()
            });
            for (need, reply) in requests.drain(..) {
                // The write may have stopped waiting.
                reply.send(room.covers(need)).unwrap_or_default();
            }
        }
    }

    /// Returns the size up to which writes should be tried again.
    async fn run_round(&self, mut needs: Vec<StoredSize>, cursor: &mut Vec<u8>) -> Result<StoredSize, Error> {
        // Without the time, no marker is due and no key counts as expired.
        let time =
            timeout(PEER_TIMEOUT, self.keys.unless_group_is_down(CLOCK_KEY, self.host.cluster_time())).await;
        let now_ms = if let Ok(Ok(Ok(time))) = time { time.earliest_ms() } else { 0 };
        // Garbage goes before keys.
        if now_ms != 0
            && let Ok(Err(error)) =
                timeout(ROUND_TIME, process_due_markers(&self.keys, self.db, self.monitor)).await
        {
            tracing::debug!(space = self.space, %error, "cannot collect garbage before evicting keys");
        }
        let usage = read_usage(&self.keys, &[self.space]).await?.remove(0);
        let quota = usage.quota();
        needs.retain(|need| quota.covers(*need));
        let (need, headroom) =
            (joint_need(&needs, quota), quota.divided_by(HEADROOM_DIVISOR).capped_at(HEADROOM_MAX));
        // Another round may have made room since the refusal.
        if need.is_zero() || usage.excess_with(&[need, headroom.divided_by(2)]).is_zero() {
            return Ok(quota);
        }
        let (required, target) = (usage.excess_with(&[need]), usage.excess_with(&[need, headroom]));
        let (began, mut freed) = (Instant::now(), StoredSize::default());
        loop {
            let victims = self.select_victims(target.saturating_sub(freed), cursor, now_ms).await?;
            if victims.is_empty() {
                let held = StoredSize { records: usage.keys, bytes: usage.bytes };
                return Ok(if freed.is_zero() { quota.saturating_sub(held) } else { quota });
            }
            let (collections, mut evictions) = (Semaphore::new(CONCURRENT_COLLECTIONS_MAX), Vec::new());
            for victim in victims {
                evictions.push(self.evict(victim, &collections, now_ms));
            }
            let mut failure = None;
            for evicted in join_all(evictions).await {
                match evicted {
                    Ok(size) => freed += size,
                    Err(error) => failure = Some(error),
                }
            }
            if let Some(error) = failure.filter(|_| freed.is_zero()) {
                return Err(error);
            }
            let time_max = if freed.covers(required) { HEADROOM_TIME } else { ROUND_TIME };
            if freed.covers(target) || began.elapsed() > time_max {
                return Ok(quota);
            }
        }
    }

    /// The worst keys of a sample, no more than free `target`.
    async fn select_victims(
        &self,
        target: StoredSize,
        cursor: &mut Vec<u8>,
        now_ms: u64,
    ) -> Result<Vec<EvictionCandidate>, Error> {
        let policy = self.monitor.settings.get().policy(self.db);
        let mut sample = self.sample_keys(policy, target, cursor).await?;
        if policy.tracks_usage() && !sample.is_empty() {
            self.add_usage(&mut sample).await;
        }
        // The node's copy may be out of date.
        let settings = self.monitor.settings.latest(self.host).await?;
        Ok(worst_candidates(sample, settings.policy(self.db), target, now_ms))
    }

    async fn sample_keys(
        &self,
        policy: EvictionPolicy,
        target: StoredSize,
        cursor: &mut Vec<u8>,
    ) -> Result<Vec<EvictionCandidate>, Error> {
        let (began, start, mut has_wrapped) = (Instant::now(), cursor.clone(), false);
        let (mut sample, mut total, mut name_bytes) = (BTreeMap::new(), StoredSize::default(), 0);
        loop {
            let heads = scan_available_heads(&self.keys, cursor).await?;
            for candidate in
                heads.into_iter().map(EvictionCandidate::from).filter(|found| found.is_eligible(policy))
            {
                total += candidate.size;
                name_bytes += candidate.key.len();
                sample.insert(candidate.place.clone(), candidate);
            }
            let has_seen_all = match cursor.is_empty() {
                true => std::mem::replace(&mut has_wrapped, true) || start.is_empty(),
                false => has_wrapped && *cursor >= start,
            };
            let is_enough =
                sample.len() >= SAMPLE_KEYS_MIN && total.divided_by(SAMPLES_PER_VICTIM as u64).covers(target);
            let is_full = sample.len() >= SAMPLE_KEYS_MAX || name_bytes >= SAMPLE_NAME_BYTES_MAX;
            // A slow first page may have been the empty end of the database.
            let is_late = began.elapsed() > ROUND_TIME && !cursor.is_empty();
            if has_seen_all || is_enough || is_full || is_late {
                return Ok(sample.into_values().collect());
            }
        }
    }

    /// Combines what all nodes know of the keys' use.
    async fn add_usage(&self, sample: &mut [EvictionCandidate]) {
        let hashes: Vec<u64> = sample.iter().map(|candidate| usage_hash(self.db, &candidate.place)).collect();
        let own: Vec<_> = hashes.iter().map(|hash| self.monitor.usage.look_up(*hash)).collect();
        let query = serde_json::json!({ "hashes": hashes }).to_string();
        let responses = post_to_peers(self.host, "key-usage", query.into(), PEER_TIMEOUT).await;
        for report in
            [own].into_iter().chain(responses.iter().filter_map(|body| serde_json::from_slice(body).ok()))
        {
            for (candidate, usage) in sample.iter_mut().zip(report) {
                let Some([idle_ms, uses]) = usage else { continue };
                candidate.idle_ms = candidate.idle_ms.min(idle_ms);
                candidate.uses = candidate.uses.saturating_add(uses);
            }
        }
    }

    /// Returns what is freed.
    async fn evict(
        &self,
        victim: EvictionCandidate,
        collections: &Semaphore,
        now_ms: u64,
    ) -> Result<StoredSize, Error> {
        let _permit = collections.acquire_many(victim.collection_id.is_some().into()).await;
        let marker =
            match self.keys.unless_group_is_down(&victim.place, self.delete_head(&victim, now_ms)).await?? {
                HeadDeletion::Done { marker } => marker,
                // Nodes that evict at the same time choose the same keys.
                HeadDeletion::AlreadyGone => return Ok(victim.size),
                HeadDeletion::Changed => return Ok(StoredSize::default()),
            };
        let (class, name) = if victim.has_expired(now_ms) {
            (EventClass::Expired, "expired")
        } else {
            self.queue.evicted_keys.fetch_add(1, Relaxed);
            (EventClass::Evicted, "evicted")
        };
        let EvictionCandidate { key, place, collection_id, expires_at_ms, size, .. } = victim;
        self.monitor.publish(KeyEvent { class, name, db: self.db, key: key.into() });
        if let Some(id) = collection_id {
            remove_items(&self.keys, &place, id, &[]).await?;
            let expiry_marker = (expires_at_ms != 0).then(|| expiry_marker_key(&place, id, expires_at_ms));
            for marker in marker.into_iter().chain(expiry_marker) {
                self.keys.transaction().delete(marker).commit().await?;
            }
        }
        Ok(size)
    }

    /// Deletes a head unless it has changed. If it has items, the same transaction writes a due marker, so that a crash orphans none.
    async fn delete_head(&self, victim: &EvictionCandidate, now_ms: u64) -> Result<HeadDeletion, Error> {
        let EvictionCandidate { place, unchanged, .. } = victim;
        let first_item = match victim.collection_id {
            Some(id) => self.keys.scan(item_range(place, id, &[])).collect(1).await?.pop(),
            None => None,
        };
        let Some((id, item)) = victim.collection_id.zip(first_item) else {
            return match self.keys.delete_if(place, *unchanged).await {
                Ok(_) => Ok(HeadDeletion::Done { marker: None }),
                Err(Error::NotFound) => Ok(HeadDeletion::AlreadyGone),
                Err(Error::VersionMismatch { .. }) => Ok(HeadDeletion::Changed),
                Err(error) => Err(error),
            };
        };
        // A head and any item are larger than their marker, so no quota refuses this.
        let (marker, value) = encode_marker(place, id, now_ms);
        let removal =
            self.keys.transaction().when(place, *unchanged).when(&item.key, unchanged_precondition(&item));
        if removal.delete(place).delete(&item.key).put(&marker, value).commit().await?.held {
            return Ok(HeadDeletion::Done { marker: Some(marker) });
        }
        Ok(if self.keys.get(place).await?.is_some() {
            HeadDeletion::Changed
        } else {
            HeadDeletion::AlreadyGone
        })
    }
}

/// The room that one round makes for its writes. Many of them must not empty the database at once.
fn joint_need(needs: &[StoredSize], quota: StoredSize) -> StoredSize {
    let mut sum = StoredSize::default();
    needs.iter().for_each(|need| sum += *need);
    let mut joint = sum.capped_at(quota.divided_by(SAMPLES_PER_VICTIM as u64));
    needs.iter().for_each(|need| joint += need.saturating_sub(joint));
    joint
}

fn worst_candidates(
    mut sample: Vec<EvictionCandidate>,
    policy: EvictionPolicy,
    mut target: StoredSize,
    now_ms: u64,
) -> Vec<EvictionCandidate> {
    sample.retain(|candidate| candidate.is_eligible(policy));
    sample.sort_by_cached_key(|candidate| match policy.order {
        Some(EvictionOrder::LeastRecentlyUsed) => (0, Reverse(candidate.idle_ms)),
        Some(EvictionOrder::LeastFrequentlyUsed) => (candidate.uses, Reverse(candidate.idle_ms)),
        Some(EvictionOrder::NearestDeadline) => (candidate.expires_at_ms, Reverse(0)),
        Some(EvictionOrder::Random) | None => (rand::random(), Reverse(0)),
    });
    sample.sort_indirect_by_key(|candidate| !candidate.has_expired(now_ms));
    sample.truncate(sample.len().div_ceil(SAMPLES_PER_VICTIM));
    sample.retain(|candidate| {
        let is_needed = !target.is_zero();
        target = target.saturating_sub(candidate.size);
        is_needed
    });
    sample
}

impl EvictionCandidate {
    fn has_expired(&self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.expires_at_ms)
    }

    fn is_eligible(&self, policy: EvictionPolicy) -> bool {
        policy.evicts() && (self.expires_at_ms != 0 || !policy.is_volatile)
    }
}

impl From<ScannedHead> for EvictionCandidate {
    fn from(ScannedHead { key, head, record, size }: ScannedHead) -> Self {
        Self {
            key,
            place: record.key.to_vec(),
            unchanged: unchanged_precondition(&record),
            collection_id: head.collection_id(),
            expires_at_ms: head.expires_at_ms,
            size,
            idle_ms: u64::MAX,
            uses: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each policy takes an expired key or else its own worst, and `noeviction` none.
    #[test]
    fn policies_choose_their_victims() {
        let size = StoredSize { records: 1, bytes: 1 };
        let keys = [
            ("idle", 0, 99, 5),
            ("rare", 0, 1, 0),
            ("idle ttl", 9, 50, 5),
            ("rare ttl", 9, 1, 1),
            ("due", 1, 1, 5),
        ];
        for (policy, now_ms, expected) in [
            ("allkeys-lru", 0, "idle"),
            ("allkeys-lfu", 0, "rare"),
            ("volatile-lru", 0, "idle ttl"),
            ("volatile-lfu", 0, "rare ttl"),
            ("volatile-ttl", 0, "due"),
            ("allkeys-lru", 1, "due"),
            ("allkeys-random", 1, "due"),
            ("volatile-lfu", 1, "due"),
            ("noeviction", 1, ""),
        ] {
            let sample = keys.map(|(key, expires_at_ms, idle_ms, uses)| {
                let (place, unchanged) = (Vec::new(), WritePrecondition::Absent);
                EvictionCandidate {
                    key: key.into(),
                    place,
                    unchanged,
                    collection_id: None,
                    expires_at_ms,
                    size,
                    idle_ms,
                    uses,
                }
            });
            let victims = worst_candidates(
                sample.into(),
                EvictionPolicy::parse(policy.as_bytes()).unwrap(),
                size,
                now_ms,
            );
            assert_eq!(
                victims.into_iter().flat_map(|victim| victim.key).collect::<Vec<_>>(),
                expected.as_bytes()
            );
        }
    }
}
