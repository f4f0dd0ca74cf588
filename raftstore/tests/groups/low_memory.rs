//! Followers with little memory: they never hold more than their limit, take what does not grow them, and reach the deletes
//! behind any number of puts.

use crate::cluster::{AGREEMENT, Cluster, ELECTION, MS, SECOND, Settings, eventually, wait_until};
use bytes::{Buf, Bytes};
use common::task::SpawnBoxed;
use proto::{FormatLevel, GroupId, NodeId};
use raftstore::{
    ApplyContext, Group, LoadError, Machine, MachineCopyId, ReadError, ScarceResourceKind, SnapshotChunk,
};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const MIB: u64 = 1 << 20;

const FIRST: GroupId = GroupId(8);
const SECOND_GROUP: GroupId = GroupId(9);

/// The node that leads at first, and the one with little memory.
const LEADER: u64 = 1;
const SMALL: u64 = 3;

/// The memory of the small node, and how much of it followers may take.
const LIMIT_BYTES: u64 = 8 * MIB;
const SPARE_BYTES: u64 = 6 * MIB;

const COMMAND_BYTES: u64 = 128 << 10;

/// The first byte of a command: it adds its own length, changes nothing, or deletes everything.
const PUT: u8 = b'p';
const OVERWRITE: u8 = b'o';
const DELETE: u8 = b'd';

/// One node's memory.
#[derive(Default)]
struct Memory {
    /// Whether it is limited, and to how many bytes for followers.
    spare_bytes: Mutex<Option<u64>>,
    taken: AtomicU64,
    peak: AtomicU64,
    /// How many snapshots its machines have begun to load.
    loads: AtomicU64,
    fails_loads: AtomicBool,
    /// How many copies its machines have begun, and how many of the first ones they abort.
    copies: AtomicU64,
    aborted_copies: AtomicU64,
    /// The further bytes of memory that its machines report for each byte of data.
    overhead: AtomicU64,
    /// Whether they only estimate those, and do not allocate them.
    overestimates: AtomicBool,
    /// Runs between two chunks of a load.
    on_load: Mutex<Option<Box<dyn Fn() + Send>>>,
}

/// A machine of so many bytes, which count against its node's memory.
struct Heap {
    memory: Arc<Memory>,
    bytes: u64,
    is_loaded: bool,
    /// The bytes that the running copy has produced.
    copied: u64,
}

impl Heap {
    fn resize(&mut self, bytes: u64) {
        let taken = self.memory.taken.load(Relaxed) - self.bytes + bytes;
        self.memory.taken.store(taken, Relaxed);
        self.memory.peak.fetch_max(taken, Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Machine for Heap {
    fn apply(&mut self, _: ApplyContext, command: &[u8]) -> Bytes {
        match command[0] {
            PUT => self.resize(self.bytes + command.len() as u64),
            DELETE => self.resize(0),
            _ => {}
        }
        Bytes::new()
    }

    fn time_ms(&self) -> u64 {
        0
    }

    fn copy_bytes(&self) -> u64 {
        self.bytes
    }

    fn memory_bytes(&self) -> u64 {
        self.bytes * (1 + self.memory.overhead.load(Relaxed))
    }

    fn allocated_bytes(&self) -> u64 {
        if self.memory.overestimates.load(Relaxed) { self.bytes } else { self.memory_bytes() }
    }

    fn copy_begin(&mut self) -> MachineCopyId {
        self.copied = 0;
        MachineCopyId(self.memory.copies.fetch_add(1, Relaxed))
    }

    fn is_copy_aborted(&self, copy: MachineCopyId) -> bool {
        copy.0 < self.memory.aborted_copies.load(Relaxed)
    }

    /// A chunk is the size so far, and filler for what it adds.
    fn copy_next(&mut self, copy: MachineCopyId, bytes_max: usize) -> SnapshotChunk {
        assert!(!self.is_copy_aborted(copy));
        let before = self.copied;
        self.copied = (before + bytes_max as u64).min(self.bytes);
        let mut bytes = self.copied.to_le_bytes().to_vec();
        bytes.resize(8 + self.copied.saturating_sub(before) as usize, 0);
        SnapshotChunk { bytes, remaining: self.bytes - self.copied }
    }

    fn copy_end(&mut self, _: MachineCopyId) {}

    fn load(&mut self, mut piece: &[u8]) -> Result<(), LoadError> {
        if !std::mem::replace(&mut self.is_loaded, true) {
            self.memory.loads.fetch_add(1, Relaxed);
        } else if self.memory.fails_loads.load(Relaxed) {
            return Err(LoadError("a chunk is damaged".into()));
        }
        self.resize(piece.get_u64_le());
        self.memory.on_load.lock().unwrap().iter().for_each(|probe| probe());
        Ok(())
    }
}

/// Three nodes with two groups of such machines.
struct Bench {
    cluster: Cluster,
    memories: BTreeMap<u64, Arc<Memory>>,
    groups: BTreeMap<(u64, GroupId), Group<Heap>>,
    monitors: JoinSet<()>,
}

impl Bench {
    async fn new(seed: u64) -> Self {
        Self::with(Settings::new(3, seed)).await
    }

    /// Followers that were away need a snapshot.
    async fn with_short_log(seed: u64) -> Self {
        let mut settings = Settings::new(3, seed);
        (settings.raft.snapshot_log_bytes_min, settings.raft.log_bytes_kept) = (MIB, 0);
        Self::with(settings).await
    }

    async fn with(settings: Settings) -> Self {
        let cluster = Cluster::start(settings).await;
        cluster.write_all().await;
        let memories = cluster.nodes().into_iter().map(|node| (node, Arc::default())).collect();
        let mut bench = Self { cluster, memories, groups: BTreeMap::new(), monitors: JoinSet::new() };
        bench.limit(SMALL, SPARE_BYTES);
        for node in bench.cluster.nodes() {
            bench.open(node).await;
        }
        for group in bench.groups.values() {
            group.bootstrap(&bench.cluster.members).await.unwrap();
        }
        for group in [FIRST, SECOND_GROUP] {
            bench.lead(LEADER, group).await;
        }
        bench
    }

    /// Opens a node's replicas, and measures its memory from then on.
    async fn open(&mut self, node: u64) {
        let (host, memory) = (&self.cluster.node(node).host, self.memories[&node].clone());
        for id in [FIRST, SECOND_GROUP] {
            let memory = memory.clone();
            let machine = move || Heap { memory: memory.clone(), bytes: 0, is_loaded: false, copied: 0 };
            self.groups.insert((node, id), host.open_group(id, machine).await.unwrap());
        }
        let intake = host.intake().clone();
        self.monitors.spawn_boxed(async move {
            loop {
                if let Some(spare) = *memory.spare_bytes.lock().unwrap() {
                    let spare = spare.saturating_sub(memory.taken.load(Relaxed));
                    intake.set_spare_memory(spare);
                    match spare < MIB {
                        true => intake.refuse(ScarceResourceKind::Memory, "memory is taken"),
                        false => intake.resume(ScarceResourceKind::Memory),
                    }
                }
                sleep(50 * MS).await;
            }
        });
    }

    /// Restarts a node, whose next process has all its memory.
    async fn restart(&mut self, node: u64) {
        let spare_bytes = Mutex::new(*self.memories[&node].spare_bytes.lock().unwrap());
        self.memories.insert(node, Arc::new(Memory { spare_bytes, ..Memory::default() }));
        self.groups.retain(|(of, _), _| *of != node);
        self.cluster.restart(node).await;
        self.open(node).await;
    }

    fn limit(&self, node: u64, spare_bytes: u64) {
        *self.memories[&node].spare_bytes.lock().unwrap() = Some(spare_bytes);
    }

    fn leader(&self, id: GroupId) -> Option<&Group<Heap>> {
        self.groups.values().find(|group| group.id() == id && group.leads() && group.has_recovered())
    }

    async fn lead(&self, node: u64, id: GroupId) {
        let leader = eventually("a leader", ELECTION, || self.leader(id)).await;
        if leader.leader() != Some(NodeId(node)) {
            sleep(SECOND).await;
            leader.hand_over(Some(NodeId(node)), 2 * SECOND).await.unwrap();
        }
        wait_until("it leads", ELECTION, || self.groups[&(node, id)].leads()).await;
        sleep(SECOND).await;
    }

    /// Commits so many MiB of commands of one kind.
    async fn write(&self, id: GroupId, kind: u8, mib: u64) {
        for _ in 0..mib * MIB / COMMAND_BYTES {
            self.leader(id).unwrap().propose(Bytes::from(vec![kind; COMMAND_BYTES as usize])).await.unwrap();
            sleep(20 * MS).await;
        }
    }

    async fn delete_all(&self, id: GroupId) {
        self.leader(id).unwrap().propose(Bytes::from_static(&[DELETE])).await.unwrap();
    }

    /// Overwrites data until the small node, which must be cut off, needs a snapshot.
    async fn outrun_small_node(&self) {
        let held = self.groups[&(SMALL, FIRST)].status().last_index;
        while self.leader(FIRST).unwrap().status().purged_index <= held {
            self.write(FIRST, OVERWRITE, 1).await;
        }
    }

    fn has_caught_up(&self, id: GroupId) -> bool {
        let state =
            |group: &Group<Heap>| (*group.applied().borrow(), group.try_read_stale(|heap| heap.bytes));
        self.leader(id).is_some_and(|leader| state(leader) == state(&self.groups[&(SMALL, id)]))
    }

    async fn catches_up(&self, id: GroupId) {
        wait_until("the small node catches up", 2 * AGREEMENT, || self.has_caught_up(id)).await;
    }

    fn loads(&self) -> u64 {
        self.memories[&SMALL].loads.load(Relaxed)
    }

    async fn end(self) {
        self.end_within(LIMIT_BYTES).await;
    }

    async fn end_within(self, limit_bytes: u64) {
        let peak = self.memories[&SMALL].peak.load(Relaxed);
        assert!(peak <= limit_bytes, "the small node held {peak} bytes");
        assert!(self.cluster.node(SMALL).failure(SECOND).await.is_none());
        drop(self.memories[&SMALL].on_load.lock().unwrap().take());
        drop((self.groups, self.monitors));
        self.cluster.end().await;
    }
}

/// A follower whose data takes most of its memory installs a snapshot within it, and shows nobody a part of it.
#[tokio::test(start_paused = true)]
async fn a_snapshot_replaces_the_machine_without_a_second_copy() {
    let bench = Bench::with_short_log(900).await;
    bench.write(FIRST, PUT, 5).await;
    bench.catches_up(FIRST).await;
    bench.cluster.isolate(SMALL);
    bench.outrun_small_node().await;
    let (small, seen) = (bench.groups[&(SMALL, FIRST)].clone(), Arc::new(Mutex::new(Vec::new())));
    let noted = seen.clone();
    let probe =
        move || noted.lock().unwrap().push((small.has_recovered(), small.try_read_stale(|heap| heap.bytes)));
    *bench.memories[&SMALL].on_load.lock().unwrap() = Some(Box::new(probe));
    bench.cluster.connect(SMALL);
    bench.catches_up(FIRST).await;
    let seen = seen.lock().unwrap().clone();
    assert!(seen.len() > 1 && seen.iter().all(|seen| *seen == (false, None)), "{seen:?}");
    assert!(bench.groups[&(SMALL, FIRST)].has_recovered());
    bench.end().await;
}

/// A replica's memory counts while it replays its log, before anybody has its group. Values give way without a measurement.
#[tokio::test(start_paused = true)]
async fn a_replay_is_counted_as_it_goes() {
    let mut bench = Bench::new(911).await;
    bench.write(FIRST, PUT, 4).await;
    bench.catches_up(FIRST).await;
    bench.cluster.isolate(SMALL);
    bench.groups.retain(|(of, _), _| *of != SMALL);
    bench.cluster.restart(SMALL).await;
    let (host, mut counted) = (&bench.cluster.node(SMALL).host, Vec::new());
    let machine = || Heap { memory: Arc::default(), bytes: 0, is_loaded: false, copied: 0 };
    host.enable_value_files();
    host.set_value_memory_budget(LIMIT_BYTES);
    let mut opening = Box::pin(host.open_group(FIRST, machine));
    let observed = std::future::poll_fn(|context| {
        counted.push(host.allocated_memory().0 / COMMAND_BYTES);
        opening.as_mut().poll(context)
    });
    observed.await.unwrap();
    drop(opening);
    assert!((1..16).all(|commands| counted.contains(&commands)), "{counted:?}");
    assert!(host.value_stats().memory_bytes_max.unwrap() <= LIMIT_BYTES - 15 * COMMAND_BYTES);
    bench.end().await;
}

/// A snapshot whose copy was aborted begins again.
#[tokio::test(start_paused = true)]
async fn an_aborted_snapshot_begins_again() {
    let bench = Bench::with_short_log(931).await;
    let memory = &bench.memories[&LEADER];
    let aborted = memory.copies.load(Relaxed) + 2;
    memory.aborted_copies.store(aborted, Relaxed);
    bench.write(FIRST, PUT, 4).await;
    let has_snapshot = || bench.groups[&(LEADER, FIRST)].status().snapshot_index.is_some();
    wait_until("a third copy ends", AGREEMENT, || memory.copies.load(Relaxed) > aborted && has_snapshot())
        .await;
    bench.end().await;
}

/// A load that fails halfway stops the node and answers no read; the next start has all the data.
#[tokio::test(start_paused = true)]
async fn a_failed_load_shows_nothing_and_loses_nothing() {
    let mut bench = Bench::with_short_log(901).await;
    bench.write(FIRST, PUT, 5).await;
    bench.catches_up(FIRST).await;
    bench.cluster.isolate(SMALL);
    bench.outrun_small_node().await;
    bench.memories[&SMALL].fails_loads.store(true, Relaxed);
    bench.cluster.connect(SMALL);
    assert!(bench.cluster.node(SMALL).failure(AGREEMENT).await.is_some());
    let small = &bench.groups[&(SMALL, FIRST)];
    assert_eq!(small.try_read_stale(|heap| heap.bytes), None);
    assert_eq!(small.wait_for_recovery(SECOND).await, Err(ReadError::Stopped(FIRST)));
    bench.cluster.isolate(SMALL);
    bench.restart(SMALL).await;
    assert_eq!(bench.groups[&(SMALL, FIRST)].try_read_stale(|heap| heap.bytes), Some(5 * MIB));
    bench.cluster.connect(SMALL);
    bench.catches_up(FIRST).await;
    bench.end().await;
}

/// A follower that restarts with nothing to spare takes any amount of overwrites from the log.
#[tokio::test(start_paused = true)]
async fn a_full_follower_takes_overwrites() {
    let mut bench = Bench::new(902).await;
    bench.write(FIRST, PUT, 5).await;
    bench.catches_up(FIRST).await;
    bench.cluster.isolate(SMALL);
    bench.write(FIRST, OVERWRITE, 6).await;
    bench.limit(SMALL, 0);
    bench.restart(SMALL).await;
    bench.cluster.connect(SMALL);
    bench.catches_up(FIRST).await;
    bench.write(FIRST, OVERWRITE, 3).await;
    bench.catches_up(FIRST).await;
    assert_eq!(bench.loads(), 0);
    bench.end().await;
}

/// A start reads its log in small parts, however large the entries are.
#[tokio::test(start_paused = true)]
async fn a_start_replays_its_log_in_small_reads() {
    let mut settings = Settings::new(3, 903);
    (settings.storage.read_bytes_max, settings.storage.tail_bytes_max) = (COMMAND_BYTES as usize, 0);
    let mut bench = Bench::with(settings).await;
    bench.write(FIRST, PUT, 4).await;
    bench.catches_up(FIRST).await;
    bench.cluster.isolate(SMALL);
    bench.restart(SMALL).await;
    let reads = bench.cluster.node(SMALL).host.storage_stats().disk_reads;
    assert!(reads >= 2 * MIB / COMMAND_BYTES / 2, "{reads} reads");
    bench.end().await;
}

/// A full follower waits without snapshots while its leader's data does not fit, and gets one snapshot once it does; also
/// from a leader that never knew where the follower's log ends.
#[tokio::test(start_paused = true)]
async fn a_full_follower_skips_the_puts_before_a_delete() {
    for changes_leader in [false, true] {
        let bench = Bench::new(904).await;
        bench.write(FIRST, PUT, 16).await;
        if changes_leader {
            bench.lead(2, FIRST).await;
        }
        for _ in 0..2 {
            bench.write(FIRST, OVERWRITE, 1).await;
            sleep(30 * SECOND).await;
        }
        assert!(!bench.has_caught_up(FIRST));
        assert_eq!((bench.loads(), bench.leader(FIRST).unwrap().status().snapshot_index), (0, None));
        bench.delete_all(FIRST).await;
        bench.catches_up(FIRST).await;
        bench.write(FIRST, PUT, 4).await;
        sleep(60 * SECOND).await;
        assert!(bench.has_caught_up(FIRST) && bench.loads() == 1, "{} snapshots", bench.loads());
        bench.end().await;
    }
}

/// A follower refuses a snapshot that does not fit, keeps what it has, and asks for a fresh one once the data is small.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_does_not_fit_is_refused() {
    let mut settings = Settings::new(3, 905);
    // Too large for the leader to make a snapshot just because its data has shrunk.
    (settings.raft.snapshot_log_bytes_min, settings.raft.log_bytes_kept) = (12 * MIB, 0);
    let bench = Bench::with(settings).await;
    bench.write(FIRST, PUT, 1).await;
    bench.catches_up(FIRST).await;
    bench.cluster.isolate(SMALL);
    bench.write(FIRST, PUT, 9).await;
    bench.outrun_small_node().await;
    assert!(bench.leader(FIRST).unwrap().status().snapshot_bytes > LIMIT_BYTES);
    bench.cluster.connect(SMALL);
    sleep(20 * SECOND).await;
    assert_eq!(bench.groups[&(SMALL, FIRST)].try_read_stale(|heap| heap.bytes), Some(MIB));
    bench.delete_all(FIRST).await;
    bench.catches_up(FIRST).await;
    assert_eq!(bench.loads(), 1);
    bench.end().await;
}

/// A follower takes a snapshot that fits, although the estimate of its data does not.
#[tokio::test(start_paused = true)]
async fn a_snapshot_counts_as_what_was_allocated() {
    let bench = Bench::with_short_log(912).await;
    for (node, memory) in &bench.memories {
        bench.cluster.node(*node).host.raise_format_level(FormatLevel::COUNTED_MEMORY);
        memory.overhead.store(1, Relaxed);
        memory.overestimates.store(true, Relaxed);
    }
    bench.cluster.isolate(SMALL);
    bench.write(FIRST, PUT, 5).await;
    bench.write(FIRST, OVERWRITE, 12).await;
    bench.outrun_small_node().await;
    bench.cluster.connect(SMALL);
    bench.catches_up(FIRST).await;
    bench.end().await;
}

/// A group waits for the memory that another holds, and catches up once that one's data is deleted.
#[tokio::test(start_paused = true)]
async fn deletes_in_one_group_make_room_for_another() {
    let bench = Bench::new(906).await;
    bench.write(FIRST, PUT, 5).await;
    bench.write(SECOND_GROUP, PUT, 5).await;
    bench.write(FIRST, OVERWRITE, 2).await;
    bench.catches_up(FIRST).await;
    assert!(!bench.has_caught_up(SECOND_GROUP));
    bench.delete_all(FIRST).await;
    bench.catches_up(SECOND_GROUP).await;
    assert_eq!(bench.loads(), 0);
    bench.end().await;
}

/// When a second follower fills up, the first does not take the backlog that it has no room for; deletes still commit.
#[tokio::test(start_paused = true)]
async fn a_majority_without_room_forces_no_backlog_on_a_follower() {
    let bench = Bench::new(907).await;
    bench.write(FIRST, PUT, 20).await;
    bench.limit(2, 0);
    sleep(20 * SECOND).await;
    assert!(bench.leader(FIRST).unwrap().shortage().is_some() && !bench.has_caught_up(FIRST));
    bench.delete_all(FIRST).await;
    bench.catches_up(FIRST).await;
    bench.end_within(LIMIT_BYTES + 4 * MIB).await;
}

/// The little that a full group still admits leaves no follower behind.
#[tokio::test(start_paused = true)]
async fn followers_keep_up_with_a_group_that_refuses_new_data() {
    let bench = Bench::new(908).await;
    bench.limit(SMALL, 0);
    bench.limit(2, 0);
    sleep(2 * SECOND).await;
    bench.cluster.isolate(SMALL);
    bench.write(FIRST, PUT, 4).await;
    bench.cluster.connect(SMALL);
    bench.catches_up(FIRST).await;
    assert_eq!(bench.loads(), 0);
    bench.end().await;
}

/// A full follower whose log ends in much that it has not applied follows a new leader that needs it for a quorum, whether
/// that leader has committed the tail or replaced it.
#[tokio::test(start_paused = true)]
async fn an_unapplied_tail_does_not_shut_out_a_new_leader() {
    for is_replicated in [true, false] {
        let bench = Bench::new(909).await;
        bench.lead(SMALL, FIRST).await;
        for node in [1, 2] {
            match is_replicated {
                true => bench.cluster.rack.cut_one_way(node, SMALL),
                false => bench.cluster.rack.cut(node, SMALL),
            }
        }
        let tail = Bytes::from(vec![PUT; 4 * COMMAND_BYTES as usize]);
        assert!(timeout(100 * MS, bench.groups[&(SMALL, FIRST)].propose(tail)).await.is_err());
        bench.cluster.isolate(SMALL);
        bench.limit(SMALL, 0);
        let elected = || [1, 2].into_iter().find(|node| bench.groups[&(*node, FIRST)].leads());
        let leader = eventually("another leader", 2 * ELECTION, elected).await;
        sleep(SECOND).await;
        bench.write(FIRST, OVERWRITE, 1).await;
        let kept_bytes = if is_replicated { 4 * COMMAND_BYTES } else { 0 };
        assert_eq!(bench.groups[&(leader, FIRST)].try_read_stale(|heap| heap.bytes), Some(kept_bytes));
        bench.cluster.heal();
        bench.cluster.isolate(if leader == 1 { 2 } else { 1 });
        let small = &bench.groups[&(SMALL, FIRST)];
        let committed = *bench.groups[&(leader, FIRST)].applied().borrow();
        wait_until("the small node follows", 2 * AGREEMENT, || *small.applied().borrow() >= committed).await;
        assert_eq!(small.try_read_stale(|heap| heap.bytes), Some(kept_bytes));
        sleep(ELECTION).await;
        bench.delete_all(FIRST).await;
        bench.catches_up(FIRST).await;
        assert_eq!(bench.loads(), 0);
        bench.end().await;
    }
}

/// A follower that cannot ask for a snapshot's size goes by the memory that its own data takes per byte.
#[tokio::test(start_paused = true)]
async fn a_snapshot_of_unknown_size_counts_with_its_overhead() {
    for fits in [true, false] {
        let bench = Bench::with_short_log(910).await;
        bench.memories.values().for_each(|memory| memory.overhead.store(2, Relaxed));
        bench.write(FIRST, PUT, 2).await;
        bench.catches_up(FIRST).await;
        bench.cluster.isolate(SMALL);
        bench.write(FIRST, PUT, if fits { 0 } else { 3 }).await;
        bench.write(FIRST, OVERWRITE, 12).await;
        bench.outrun_small_node().await;
        let loads = bench.loads();
        bench.cluster.connect(SMALL);
        bench.cluster.rack.reject(SMALL, LEADER);
        sleep(60 * SECOND).await;
        assert_eq!((bench.has_caught_up(FIRST), bench.loads() > loads), (fits, fits));
        bench.end().await;
    }
}
