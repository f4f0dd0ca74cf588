//! A worker's view of the waiting tasks, and the order in which it tries to claim them.
//!
//! All workers see the same tasks at the same time. Each orders the oldest tasks by a hash with its own name, so that
//! workers seldom contend for one.

use crate::key_layout::{QUEUE, TaskId, parse_queue_key};
use crate::record::TaskQueueEntry;
use client::{Client, Error, Record, Revision, Version, WritePrecondition};
use common::btree::CollectBTree;
use service_recipes::{Mirror, from_json, stable_hash};
use std::collections::{BTreeSet, VecDeque};
use tokio::sync::watch;

/// The number of each job's tasks that are considered at once.
const WINDOW: usize = 64;

/// Jobs submitted within this many ms count as equally old.
const AGE_MS: u64 = 5_000;

/// The value of a queue key.
#[derive(Clone, Debug, PartialEq, Eq)]
enum QueueKeyValue {
    Open(Version, TaskQueueEntry),
    Taken,
}

/// A task that appears to be unclaimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClaimCandidate {
    pub(crate) task_id: TaskId,
    pub(crate) open: TaskQueueEntry,
    /// The condition that its queue key is unchanged.
    pub(crate) expect: WritePrecondition,
}

/// A worker's mirror of the queue.
#[derive(Debug)]
pub(crate) struct TaskQueueMirror(Mirror<QueueKeyValue>);

fn parse_queue_record(record: &Record) -> Option<QueueKeyValue> {
    let (_, is_taken) = parse_queue_key(&record.key)?;
    if is_taken {
        Some(QueueKeyValue::Taken)
    } else {
        Some(QueueKeyValue::Open(record.version, from_json(&record.value)?))
    }
}

impl TaskQueueMirror {
    pub(crate) fn new() -> Self {
        Self(Mirror::new(parse_queue_record))
    }

    /// Keeps the mirror current until a permanent error occurs.
    pub(crate) async fn run_sync_loop(&self, client: &Client) -> Error {
        self.0.follow(client, QUEUE).await
    }

    pub(crate) fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.0.changes()
    }

    /// Whether an attempt with `left` attempts after it seems to have lost its claim. The caller must confirm that with a
    /// read.
    pub(crate) fn is_claim_likely_lost(&self, place: &TaskId, attempt: u32, left: u32) -> bool {
        match self.0.get(&place.open_key()) {
            Some(QueueKeyValue::Open(_, open)) if open.attempt < attempt => false,
            // A task that was cancelled and reopened has all its attempts again.
            Some(QueueKeyValue::Open(_, open)) => {
                open.attempt > attempt || open.left != left || self.0.get(&place.taken_key()).is_none()
            }
            _ => true,
        }
    }

    /// Whether the mirror still shows the task as unclaimed.
    pub(crate) fn is_unclaimed(&self, free: &ClaimCandidate) -> bool {
        let same = |item| matches!(item, QueueKeyValue::Open(_, open) if open == free.open);
        self.0.get(&free.task_id.open_key()).is_some_and(same)
            && self.0.get(&free.task_id.taken_key()).is_none()
    }

    /// The tasks that this worker may claim, in the order in which it tries them.
    pub(crate) fn claim_candidates(&self, worker: &str, kinds: &BTreeSet<&str>) -> VecDeque<ClaimCandidate> {
        let mut items = Vec::new();
        self.0.each(QUEUE, |key, item| {
            if let Some((place, _)) = parse_queue_key(key) {
                items.push((place, item.value.clone(), item.revision));
            }
        });
        rank_candidates(items, worker, kinds)
    }
}

fn rank_candidates(
    items: Vec<(TaskId, QueueKeyValue, Revision)>,
    worker: &str,
    kinds: &BTreeSet<&str>,
) -> VecDeque<ClaimCandidate> {
    let taken =
        items.iter().filter(|(_, item, _)| *item == QueueKeyValue::Taken).map(|(place, ..)| place.clone());
    let taken: BTreeSet<TaskId> = taken.collect_set();
    let mut jobs: Vec<Vec<ClaimCandidate>> = Vec::new();
    for (place, item, revision) in items {
        let QueueKeyValue::Open(version, open) = item else { continue };
        let is_ours = kinds.contains(&*open.kind) && open.on.as_deref().is_none_or(|on| on == worker);
        // Any worker may take a task without attempts left: it only has to be marked as failed.
        if taken.contains(&place) || !(is_ours || open.left == 0) {
            continue;
        }
        let free =
            ClaimCandidate { task_id: place, open, expect: WritePrecondition::Exactly { version, revision } };
        match jobs.last_mut() {
            Some(job) if job[0].task_id.job == free.task_id.job => {
                if job.len() < WINDOW {
                    job.push(free);
                }
            }
            _ => jobs.push(vec![free]),
        }
    }
    let own = stable_hash(worker.as_bytes(), 0);
    for job in &mut jobs {
        job.sort_by_cached_key(|free| std::cmp::Reverse(stable_hash(free.task_id.name.as_bytes(), own)));
    }
    // Oldest first, but in a different order for each worker within an age bucket. Jobs take turns, so a small job does not
    // wait for a large one.
    jobs.sort_by_cached_key(|job| {
        let ClaimCandidate { task_id: place, open, .. } = &job[0];
        (open.since_ms / AGE_MS, std::cmp::Reverse(stable_hash(place.job.as_bytes(), own)))
    });
    let longest = jobs.iter().map(Vec::len).max().unwrap_or_default();
    (0..longest).flat_map(|turn| jobs.iter().filter_map(move |job| job.get(turn).cloned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(
        job: &str,
        name: &str,
        kind: &str,
        on: Option<&str>,
        left: u32,
    ) -> (TaskId, QueueKeyValue, Revision) {
        let open =
            TaskQueueEntry { kind: kind.into(), on: on.map(Into::into), attempt: 0, left, since_ms: 0 };
        (TaskId::new(job, name), QueueKeyValue::Open(Version(1), open), Revision(1))
    }

    /// A worker tries unclaimed tasks of its kinds that are not pinned to another, round-robin over jobs; other workers use
    /// another order.
    #[test]
    fn workers_choose() {
        let mut items: Vec<_> = (0..100).map(|n| open("long", &n.to_string(), "program", None, 3)).collect();
        items.push(open("short", "only", "program", None, 3));
        items.push(open("z", "map", "map", None, 3));
        items.push(open("z", "mine", "program", Some("one"), 3));
        items.push(open("z", "used up", "map", None, 0));
        items.push((TaskId::new("long", "7"), QueueKeyValue::Taken, Revision(2)));
        let kinds = BTreeSet::from(["program"]);
        let names = |worker| {
            let free = rank_candidates(items.clone(), worker, &kinds);
            free.into_iter().map(|free| free.task_id.name).collect::<Vec<_>>()
        };
        let (one, two) = (names("one"), names("two"));
        assert_eq!((one.len(), two.len()), (WINDOW + 3, WINDOW + 2));
        let has = |name: &str| one.iter().any(|found| found == name);
        assert!(has("mine") && has("used up") && !has("map") && !has("7"), "{one:?}");
        let (place, item, revision) = open("a", "new", "program", None, 3);
        let QueueKeyValue::Open(version, new) = item else { unreachable!("it is open") };
        let new = TaskQueueEntry { since_ms: 2 * AGE_MS, ..new };
        let found = rank_candidates(
            [items.clone(), vec![(place, QueueKeyValue::Open(version, new), revision)]].concat(),
            "one",
            &kinds,
        );
        assert_eq!(found[3].task_id.name, "new", "what is older comes first");
        assert!(one[..3].contains(&"only".to_owned()) && one[..5] != two[..5], "{one:?} {two:?}");
    }
}
