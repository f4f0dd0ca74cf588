//! A stream that is interrupted by crashes gives the same results as a batch.

use super::*;
use crate::aggregate::{AggregateFunction, PartialAggregate};
use crate::machine::{CommitLimits, EmittedWindowResult, WindowLifecycleStage};
use crate::position::{KeySourcePosition, LogPosition, TopicPosition};
use crate::window::{WindowBounds, WindowKind};
use common::btree::CollectBTree;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::collections::BTreeMap;

const RESULTS: [&str; 6] = ["count", "sum n", "distinct n", "first id", "last id", "top 3 n id"];

/// The final output: the end and result of each group and window.
type Results = BTreeMap<GroupWindowKey, (i64, Vec<PartialAggregate>)>;

/// The state that survives a crash.
#[derive(Clone, Default)]
struct DurableTestState {
    head: Option<StreamCheckpoint>,
    /// Two slots per cell, each with the number of the commit it was written for.
    cells: BTreeMap<(GroupWindowKey, bool), (u64, WindowAggregateCell)>,
    results: Results,
    revisions: BTreeMap<GroupWindowKey, u32>,
    asides: Vec<LateRecord>,
}

fn rules(window: WindowKind, disorder_ms: i64, lateness_ms: i64) -> WindowingRules {
    WindowingRules {
        window,
        disorder_ms,
        lateness_ms,
        emits_changes: false,
        kept_max: usize::MAX,
        cell_bytes_max: 64 << 10,
        commit_limits: CommitLimits { changes: 900, bytes: 512 << 10, cells: 100_000, cells_bytes: 64 << 20 },
    }
}

impl DurableTestState {
    /// The committed cells; staged ones are dropped.
    fn cells(&mut self) -> BTreeMap<GroupWindowKey, WindowAggregateCell> {
        let number = self.head.as_ref().map_or(0, |head| head.number);
        self.cells.retain(|_, (of, _)| *of <= number);
        let mut latest: BTreeMap<GroupWindowKey, (u64, WindowAggregateCell)> = BTreeMap::new();
        for ((key, place), (of, cell)) in &self.cells {
            if latest.get(key).is_none_or(|(last, _)| last < of) {
                latest.insert(key.clone(), (*of, WindowAggregateCell { place: *place, ..cell.clone() }));
            }
        }
        latest.into_iter().map(|(key, (_, cell))| (key, cell)).collect_map()
    }

    /// Commits, or crashes midway if `dies` returns true; returns whether it committed.
    fn commit(&mut self, run: &mut StreamProcessor, mut dies: impl FnMut() -> bool) -> bool {
        let PendingCommit { changes, asides } = run.take_commit();
        if !changes.is_staged && dies() {
            return false;
        }
        for (key, cell) in changes.cells {
            if changes.is_staged && dies() {
                return false;
            }
            self.cells.insert((key, cell.place), (run.checkpoint.number, cell));
        }
        for key in changes.deleted {
            self.cells.remove(&(key.clone(), false));
            self.cells.remove(&(key, true));
        }
        for EmittedWindowResult { group, span: (start, until), revision, partials, .. } in changes.results {
            let key = (group, start);
            let last = self.revisions.insert(key.clone(), revision);
            assert!(last.is_none_or(|last| last < revision), "a result is told once: {key:?}");
            match partials {
                Some(partials) => drop(self.results.insert(key, (until, partials))),
                None => assert!(self.results.remove(&key).is_some(), "only what was told is withdrawn"),
            }
        }
        self.asides.extend(asides);
        self.head = Some(run.checkpoint.clone());
        true
    }
}

fn event(id: usize, time: i64, group: i64, n: i64) -> ParsedRecord {
    let fields = RecordFields::from_json(json!({"id": id, "n": n}));
    let partials = RESULTS
        .map(|text| AggregateFunction::parse(text).unwrap().partial_from_record(&fields, time).unwrap());
    let group = format!("[{group}]").into();
    ParsedRecord {
        event: ReducedRecord { split: 0, time, group, partials: partials.into() },
        fields,
        absent: Vec::new(),
    }
}

/// Entries as a source gives them from a position on: up to three records in a message. A topic has an order, and keys have none.
fn entries(
    records: &[ParsedRecord],
    position: &SourcePosition,
    messages: &[usize],
    random: Option<&mut StdRng>,
) -> VecDeque<MapStageOutput> {
    let (mut left, mut begin) = (Vec::new(), 0);
    for (number, count) in (0..).zip(messages) {
        let of_message =
            records[begin..begin + count].iter().map(|read| MapStageOutput::Event(Box::new(read.clone())));
        begin += count;
        let (is_left, mark) = match position {
            SourcePosition::Topic(at) => (at.next <= number, PositionUpdate::Number(number)),
            SourcePosition::Keys(at) => {
                let shard = number as u32;
                (!at.seen.contains_key(&shard), PositionUpdate::Changed { shard, revision: 1 })
            }
            SourcePosition::Log(at) => {
                let partition = number as u32;
                (at.next_offset(partition) == 0, PositionUpdate::Offset { partition, next: 1 })
            }
            SourcePosition::Files(_) | SourcePosition::ClusterFiles(_) => panic!("files are not tried here"),
        };
        if is_left {
            left.push(of_message.chain([MapStageOutput::Position(mark)]).collect::<Vec<_>>());
        }
    }
    if let (SourcePosition::Keys(_) | SourcePosition::Log(_), Some(random)) = (position, random) {
        left.shuffle(random);
    }
    left.into_iter().flatten().collect()
}

fn messages(random: &mut StdRng, mut left: usize) -> Vec<usize> {
    let mut messages = Vec::new();
    while left > 0 {
        let count = random.random_range(0..=3.min(left));
        messages.push(count);
        left -= count;
    }
    messages
}

/// Processes the records, with occasional crashes that lose uncommitted state if `random` is given.
fn run(
    rules: &WindowingRules,
    records: &[ParsedRecord],
    messages: &[usize],
    random: Option<&mut StdRng>,
) -> DurableTestState {
    run_from(SourcePosition::Topic(TopicPosition::default()), rules, records, messages, random)
}

fn run_from(
    first: SourcePosition,
    rules: &WindowingRules,
    records: &[ParsedRecord],
    messages: &[usize],
    mut random: Option<&mut StdRng>,
) -> DurableTestState {
    let mut kept = DurableTestState::default();
    'alive: loop {
        let mut rules = rules.clone();
        let head = kept.head.clone().unwrap_or_else(|| StreamCheckpoint::new(first.clone()));
        let mut left = entries(records, &head.position, messages, random.as_deref_mut());
        if let Some(random) = &mut random {
            let (cells, cells_bytes) = (random.random_range(1..60), random.random_range(500..50_000));
            let (changes, bytes) = (random.random_range(1..20), random.random_range(500..50_000));
            rules.commit_limits = CommitLimits { changes, bytes, cells, cells_bytes };
        }
        let mut run = StreamProcessor::new(rules, true, head, kept.cells());
        if run.checkpoint.has_ended {
            run.end_input();
        }
        loop {
            // A source batch ends at a position update.
            let most = random.as_mut().map_or(usize::MAX, |random| random.random_range(0..5));
            let (mut some, mut passed) = (VecDeque::new(), 0);
            while passed < most
                && let Some(entry) = left.pop_front()
            {
                passed += usize::from(matches!(entry, MapStageOutput::Position(_)));
                some.push_back(entry);
            }
            let mut happens = |chance: f64| random.as_mut().is_some_and(|random| random.random_bool(chance));
            while run.apply_entries(&mut some).unwrap() {
                if !kept.commit(&mut run, || happens(0.02)) {
                    continue 'alive;
                }
            }
            let is_over = left.is_empty() && run.checkpoint.has_ended;
            if (is_over || happens(0.3)) && !kept.commit(&mut run, || happens(0.02)) {
                continue 'alive;
            }
            if is_over {
                return kept;
            }
            if left.is_empty() {
                run.end_input();
            }
        }
    }
}

fn batch(window: WindowKind, records: &[ParsedRecord]) -> Results {
    // Nothing is late where the watermark stands still.
    let kept = run(&rules(window, i64::MAX / 4, 0), records, &vec![1; records.len()], None);
    assert_eq!(kept.asides, []);
    assert!(kept.cells.values().all(|(_, cell)| cell.stage == WindowLifecycleStage::Over));
    kept.results
}

const WINDOWS: [WindowKind; 5] = [
    WindowKind::None,
    WindowKind::Every { size: 10, every: 10 },
    WindowKind::Every { size: 12, every: 5 },
    WindowKind::Session { gap: 4 },
    WindowKind::Session { gap: 15 },
];

fn records(random: &mut StdRng) -> Vec<ParsedRecord> {
    let count = random.random_range(1..150);
    (0..count)
        .map(|id| {
            let (time, group) = (random.random_range(-50..250), random.random_range(0..4));
            event(id, time, group, random.random_range(-5..20))
        })
        .collect()
}

/// While disorder stays within its bound, a stream that crashes repeatedly gives exactly a batch's results, for any windows
/// and commit limits.
#[test]
fn a_stream_equals_a_batch() {
    for seed in 0..400 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut records = records(random);
        let window = WINDOWS[seed as usize % WINDOWS.len()];
        let expected = batch(window, &records);
        let disorder = random.random_range(1..60);
        records.sort_by_cached_key(|read| read.event.time + random.random_range(0..disorder));
        let messages = messages(random, records.len());
        let lateness = random.random_range(0..20);
        let kept = run(&rules(window, disorder, lateness), &records, &messages, Some(random));
        assert_eq!(kept.asides, [], "seed {seed}");
        assert_eq!(kept.results, expected, "seed {seed}, {window:?}");
        assert_eq!(kept.head.map(|head| head.counts.records), Some(records.len() as u64), "seed {seed}");
    }
}

/// Each record counts once, even if the source replays them in another order, as keys and partitions do.
#[test]
fn order_may_change_with_each_crash() {
    for seed in 0..200 {
        let random = &mut StdRng::seed_from_u64(seed);
        let records = records(random);
        let window = WINDOWS[seed as usize % WINDOWS.len()];
        let messages = messages(random, records.len());
        let first = match seed % 2 {
            0 => SourcePosition::Keys(KeySourcePosition::default()),
            _ => SourcePosition::Log(LogPosition { topic_id: 1, next: Vec::new(), until: None }),
        };
        let kept = run_from(first, &rules(window, i64::MAX / 4, 0), &records, &messages, Some(random));
        assert_eq!(kept.results, batch(window, &records), "seed {seed}, {window:?}");
    }
}

/// Only the offsets that retention has removed count as missing, not the gaps of compaction and transactions.
#[test]
fn expired_offsets_are_counted() {
    let at = LogPosition { topic_id: 1, next: vec![5], until: None };
    let head = StreamCheckpoint::new(SourcePosition::Log(at.clone()));
    let mut run = StreamProcessor::new(rules(WindowKind::None, 0, 0), true, head, []);
    let marks = [
        PositionUpdate::Expired { partition: 0, next: 8 },
        PositionUpdate::Offset { partition: 0, next: 20 },
        PositionUpdate::Expired { partition: 2, next: 4 },
    ];
    run.apply_entries(&mut marks.map(MapStageOutput::Position).into()).unwrap();
    assert_eq!(run.checkpoint.counts.missing, 7);
    assert_eq!(run.checkpoint.position, SourcePosition::Log(LogPosition { next: vec![20, 0, 4], ..at }));
}

/// Late records are stored with the windows they missed; together with the results they equal the batch.
#[test]
fn late_records_are_accounted_for() {
    let mut late = 0;
    for seed in 0..400 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut records = records(random);
        records.shuffle(random);
        let window = WINDOWS[1 + seed as usize % 2];
        let (disorder, lateness) = (random.random_range(0..90), random.random_range(0..90));
        let messages = messages(random, records.len());
        let mut kept = run(&rules(window, disorder, lateness), &records, &messages, Some(random));
        let mut sums: BTreeMap<GroupWindowKey, WindowAggregateCell> = kept.cells();
        for LateRecord { windows, record, .. } in &kept.asides {
            let id = serde_json::from_str::<serde_json::Value>(record).unwrap()["id"].clone();
            let event = &records.iter().find(|read| read.fields.find_field("id") == Some(&id)).unwrap().event;
            let missing: Vec<WindowBounds> = window
                .windows_containing(event.time)
                .into_iter()
                .filter(|(start, _)| windows.contains(start))
                .collect();
            assert_eq!(missing.len(), windows.len());
            late += windows.len();
            for (start, until) in missing {
                match sums.get_mut(&(event.group.clone(), start)) {
                    Some(cell) => cell.merge_partials(&event.partials),
                    None => {
                        let cell = WindowAggregateCell::new(until, event.partials.clone());
                        sums.insert((event.group.clone(), start), cell);
                    }
                }
            }
        }
        let sums: Results = sums.into_iter().map(|(key, cell)| (key, (cell.until, cell.partials))).collect();
        assert_eq!(sums, batch(window, &records), "seed {seed}");
    }
    assert!(late > 1_000, "records were late: {late}");
}

/// Early results of an open window never exceed its contents, and the last one equals the batch's.
#[test]
fn open_windows_emit_their_changes() {
    for seed in 0..50 {
        let random = &mut StdRng::seed_from_u64(seed);
        let records = records(random);
        let rules = WindowingRules { emits_changes: true, ..rules(WindowKind::None, 0, 0) };
        let messages = messages(random, records.len());
        assert_eq!(run(&rules, &records, &messages, Some(random)).results, batch(WindowKind::None, &records));
    }
}

/// Only the most recent final results are retained.
#[test]
fn old_results_are_deleted() {
    let records: Vec<ParsedRecord> = (0..100).map(|id| event(id, id as i64 * 10, 0, 1)).collect();
    let rules = WindowingRules { kept_max: 7, ..rules(WINDOWS[1], 0, 0) };
    let mut kept = run(&rules, &records, &[1; 100], Some(&mut StdRng::seed_from_u64(1)));
    let starts: Vec<i64> = kept.cells().keys().map(|(_, start)| *start).collect();
    assert_eq!(starts, (93..100).map(|number| number * 10).collect::<Vec<i64>>());
    assert_eq!(kept.results.len(), 100);
}
