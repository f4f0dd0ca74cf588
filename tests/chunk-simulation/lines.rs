//! The log store on three nodes: one order, deduplication, following and retention, under races, crashes and lost replies.

mod by_time;
mod logql;

use crate::nodes::{Engine, EngineNodes, NODES};
use crate::{SimulatedCluster, join_overlapping, run, seeds};
use chunks::Chunks;
use client::Client;
use common::btree::CollectBTree;
use futures_util::future::join_all;
use proto::{Code, FailureOutcome, NodeId};
use service_host::{BudgetHolder, DataKind, MemoryClass, RequestMemory};
use service_lines::{
    Direction, Line, LineBatch, LinePage, LineQuery, LineStore, LineStoreConfig, NewLine, STORE_NAME,
    Severity,
};
use service_segments::{SPACE, SegmentStore, Snapshot, StoreBackup};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

const FAULT_TIME: Duration = Duration::from_secs(40);

/// How long a client waits for a node, which may be dead.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

type LinePredicate<'a> = &'a dyn Fn(&Line) -> bool;

type LineNodes = EngineNodes<(SegmentStore, LineStore)>;

impl Engine for (SegmentStore, LineStore) {
    type Config = LineStoreConfig;

    fn open(client: &Client, chunks: Chunks, seed: u64) -> Self {
        let segments = SegmentStore::new(STORE_NAME, client, client, Some(chunks), seed);
        (segments.clone(), LineStore::new(segments))
    }

    fn set_config(&self, config: &LineStoreConfig) {
        self.1.configure(config.clone());
    }

    fn spawn_maintenance(self) -> AbortHandle {
        common::task::spawn(async move { self.1.run_maintenance(NodeId(1)).await }).abort_handle()
    }
}

impl LineNodes {
    fn new(seed: u64) -> Self {
        // Only a sweep finds the chunks of a blob whose record was deleted late.
        let chunks = chunks::Config { grace_ms: 20_000, sweep_interval_ms: 300_000, ..Default::default() };
        let config = LineStoreConfig { seal_age: Duration::from_secs(1), ..Default::default() };
        Self::on(SimulatedCluster::with_config(seed, 3, chunks), config)
    }

    fn store(&self, node: u64) -> LineStore {
        self.engine(node).1
    }

    async fn snapshot(&self) -> Snapshot {
        self.engine(3).0.snapshot().await.unwrap()
    }

    fn backup(&self) -> StoreBackup {
        let mut backup = StoreBackup::new(STORE_NAME);
        self.cluster.keys(SPACE).into_iter().for_each(|(key, value)| backup.add(key.as_bytes(), &value));
        backup
    }

    async fn wait_until_sealed(&self) {
        self.cluster.wait_until("all is sealed", async || self.snapshot().await.entries.is_empty()).await;
    }

    async fn append(&self, node: u64, program: &str, texts: &[impl AsRef<str>]) {
        self.store(node).append("test", batch_of(program, texts)).await.unwrap();
    }

    /// All matching lines, oldest first, read in pages of random sizes.
    async fn read(&self, node: u64, query: &LineQuery, direction: Direction) -> Vec<Line> {
        let (mut lines, mut page) = (Vec::new(), LinePage::default());
        while !page.is_complete {
            let lines_max = 1 << (3 + self.cluster.below(10));
            page = self.store(node).search(query, page.cursor, direction, lines_max).await.unwrap();
            assert!(page.lines.len() <= lines_max);
            lines.append(&mut page.lines);
        }
        if direction == Direction::Backward {
            lines.reverse();
        }
        lines
    }

    async fn texts(&self, node: u64) -> Vec<String> {
        self.read(node, &LineQuery::default(), Direction::Forward).await.iter().map(text_of).collect()
    }
}

/// The lines of a program whose name begins with `numbered` are numbered. Those that end in 7 are errors.
fn batch_of(program: &str, texts: &[impl AsRef<str>]) -> LineBatch {
    let (mut batch, is_numbered) = (LineBatch::new(), program.starts_with("numbered"));
    for raw in texts.iter().map(|text| text.as_ref().as_bytes()) {
        let severity = if raw.ends_with(b"7") { Severity::Error } else { Severity::Info };
        let line = NewLine { raw, message: 0..raw.len(), host: "web1", ..NewLine::default() };
        batch.push(&NewLine { program, severity, is_numbered, ..line }).unwrap();
    }
    batch
}

fn text_of(line: &Line) -> String {
    String::from_utf8(line.raw.to_vec()).unwrap()
}

async fn inject_faults(nodes: &LineNodes) {
    let (cluster, began) = (&nodes.cluster, Instant::now());
    cluster.apply_lost_transactions_late();
    while began.elapsed() < FAULT_TIME {
        nodes.inject_fault().await;
        nodes.sleep_below(3_000).await;
    }
    cluster.lose_replies(0);
    nodes.is_stopping.set(true);
}

/// What a sender knows about its lines.
#[derive(Default)]
struct SenderHistory {
    acknowledged: Vec<String>,
    uncertain: BTreeSet<String>,
}

/// A numbered sender repeats what may have failed, and sometimes what has not. The others never repeat a line.
async fn send(nodes: &LineNodes, program: &str) -> SenderHistory {
    let (mut history, mut numbers) = (SenderHistory::default(), 0..);
    let is_numbered = program.starts_with("numbered");
    while !nodes.is_stopping.get() {
        nodes.sleep_below(400).await;
        let numbers = numbers.by_ref().take(1 + nodes.cluster.below(5));
        let texts = Vec::from_iter(numbers.map(|number| format!("{program} n{number}")));
        let repeated = if is_numbered { nodes.cluster.below(30).saturating_sub(20) } else { 0 };
        let repeated = &history.acknowledged[history.acknowledged.len().saturating_sub(repeated)..];
        let batch = batch_of(program, &[repeated, &texts].concat());
        loop {
            match timeout(REQUEST_TIMEOUT, nodes.store(nodes.any_node()).append(program, batch.clone())).await
            {
                Ok(Ok(())) => history.acknowledged.extend(texts),
                _ if is_numbered => {
                    nodes.sleep_below(200).await;
                    continue;
                }
                Ok(Err(error)) if error.outcome == FailureOutcome::None => {}
                _ => history.uncertain.extend(texts),
            }
            break;
        }
    }
    history
}

/// Follows at a random node each time, until it sees the line `end`.
async fn follow(nodes: &LineNodes, pause_ms: usize) -> Vec<Line> {
    let (mut lines, mut cursor) = (Vec::<Line>::new(), None);
    while lines.last().is_none_or(|line| line.raw != "end") {
        nodes.sleep_below(pause_ms).await;
        let store = nodes.store(nodes.any_node());
        if let Ok(Ok(page)) = timeout(REQUEST_TIMEOUT, store.follow(&LineQuery::default(), cursor)).await {
            assert!(page.cursor >= cursor);
            lines.extend(page.lines);
            cursor = page.cursor;
        }
    }
    lines
}

/// Searches, histograms and the usage must agree with a scan of `all`.
async fn check_queries(nodes: &LineNodes, all: &[Line]) {
    let (from_ms, to_ms) = (all[all.len() / 4].time_ms, all[all.len() * 3 / 4].time_ms);
    let with_text = |text: &str| LineQuery { text: text.into(), ..LineQuery::default() };
    let errors =
        LineQuery { program: Some("plain*".into()), severity_max: Some(Severity::Error), ..with_text("") };
    let cases: [(LineQuery, LinePredicate<'_>); 5] = [
        (with_text(""), &|_| true),
        (with_text("N17"), &|line| line.raw.ends_with(b" n17")),
        (with_text("n1* -plain1"), &|line| text_of(line).contains(" n1") && &*line.program != "plain1"),
        (errors, &|line| line.program.starts_with("plain") && line.raw.ends_with(b"7")),
        (LineQuery { from_ms: Some(from_ms), to_ms: Some(to_ms), ..with_text("") }, &|line| {
            (from_ms..to_ms).contains(&line.time_ms)
        }),
    ];
    for (query, matches) in cases {
        let expected = Vec::from_iter(all.iter().filter(|line| matches(line)).cloned());
        for direction in [Direction::Forward, Direction::Backward] {
            assert!(
                nodes.read(nodes.any_node(), &query, direction).await == expected,
                "{query:?} {direction:?}"
            );
        }
        for buckets in [1, 7] {
            let histogram = nodes.store(nodes.any_node()).histogram(&query, buckets).await.unwrap();
            let mut counts = vec![0; buckets];
            for line in &expected {
                counts[((line.time_ms - histogram.from_ms) / histogram.bucket_ms) as usize] += 1;
            }
            assert_eq!((histogram.counts, histogram.is_partial), (counts, false), "{query:?}");
        }
    }
    let store = nodes.store(nodes.any_node());
    let (usage, sources) = (store.usage().await.unwrap(), store.sources(None).await.unwrap());
    assert_eq!((usage.lines, usage.oldest_ms), (all.len() as u64, all.iter().map(|line| line.time_ms).min()));
    let programs = all.iter().map(|line| line.program.to_string()).collect_set();
    assert_eq!((sources.hosts, sources.programs), (vec!["web1".to_owned()], Vec::from_iter(programs)));
}

async fn simulate(seed: u64) {
    let (nodes, programs) = (&LineNodes::new(seed), ["plain1", "plain2", "numbered1", "numbered2"]);
    [1, 2].into_iter().for_each(|node| nodes.start_maintenance(node));
    let writers = async {
        let (histories, ()) =
            tokio::join!(join_all(programs.map(|it| send(nodes, it))), inject_faults(nodes));
        // Pauses end, and appends that their senders gave up on take effect or fail.
        sleep(Duration::from_secs(40)).await;
        nodes.append(1, "plain1", &["end"]).await;
        histories
    };
    let followers = timeout(10 * FAULT_TIME, join_all([50, 15_000].map(|pause_ms| follow(nodes, pause_ms))));
    let (histories, followed) = tokio::join!(writers, followers);

    let all = nodes.read(1, &LineQuery::default(), Direction::Forward).await;
    assert!(all.len() > 100 && all.is_sorted_by(|line, next| line.position < next.position));
    for lines in followed.expect("a follower missed the last line") {
        assert!(lines == all, "a follower saw {} lines of {}", lines.len(), all.len());
    }
    for (program, mut history) in programs.into_iter().zip(histories) {
        let stored = all.iter().map(text_of).filter(|text| text.starts_with(program));
        let certain = Vec::from_iter(stored.filter(|text| !history.uncertain.remove(text)));
        assert_eq!(certain, history.acknowledged, "a line is lost, repeated or out of order");
    }
    nodes.wait_until_sealed().await;
    let is_merged = async || nodes.snapshot().await.segments.len() <= 16;
    nodes.cluster.wait_until("the segments are merged", is_merged).await;
    check_queries(nodes, &all).await;

    nodes.configure(|config| config.retention_age = Duration::from_secs(1));
    let has_only_identities = async || nodes.snapshot().await.segments.len() == 1;
    nodes.cluster.wait_until("the lines have expired", has_only_identities).await;
    assert_eq!(nodes.cluster.settle().await, 1, "a blob has no owner");
}

/// No acknowledged line is lost or repeated, and every reader sees one order, whatever happens to nodes and replies.
#[test]
fn all_readers_see_each_line_once_under_faults() {
    for seed in seeds(2, 2) {
        run(simulate(seed));
    }
}

/// A resend is hidden in the journal, after a seal, and by a maintainer that never saw the original, until the window ends.
#[tokio::test(start_paused = true)]
async fn a_resend_is_hidden_within_the_window() {
    let nodes = LineNodes::new(1);
    nodes.append(1, "numbered", &["a", "b", "a"]).await;
    nodes.append(2, "numbered", &["b", "c"]).await;
    nodes.append(3, "plain", &["a", "a"]).await;
    let before = nodes.read(2, &LineQuery::default(), Direction::Backward).await;
    assert_eq!(Vec::from_iter(before.iter().map(text_of)), ["a", "b", "c", "a", "a"]);
    for (maintainer, resent) in [(1, ["c", "d"]), (2, ["d", "a"]), (3, ["b", "e"])] {
        nodes.start_maintenance(maintainer);
        nodes.wait_until_sealed().await;
        nodes.stop_maintenance();
        nodes.append(maintainer, "numbered", &resent).await;
    }
    nodes.open(1);
    for node in NODES {
        assert_eq!(nodes.texts(node).await, ["a", "b", "c", "a", "a", "d", "e"]);
    }
    assert_eq!(nodes.read(1, &LineQuery::default(), Direction::Forward).await[..5], before);

    nodes.cluster.age_data(Duration::from_secs(14 * 60)).await;
    nodes.append(1, "numbered", &["a"]).await;
    sleep(Duration::from_secs(61)).await;
    nodes.append(1, "numbered", &["b", "b"]).await;
    nodes.start_maintenance(2);
    nodes.wait_until_sealed().await;
    assert_eq!(nodes.texts(3).await[7..], ["b"]);

    let segments = nodes.snapshot().await.segments.len();
    nodes.stop_maintenance();
    nodes.cluster.age_data(Duration::from_secs(30 * 60)).await;
    nodes.start_maintenance(2);
    let is_forgotten = async || nodes.snapshot().await.segments.len() == segments - 1;
    nodes.cluster.wait_until("the identities are deleted", is_forgotten).await;
    assert_eq!(nodes.texts(1).await.len(), 8);
}

/// A restore from a younger cluster renumbers the journal. Its lines must not pass for resends of themselves.
#[tokio::test(start_paused = true)]
async fn renumbered_lines_stay_visible() {
    let younger = LineNodes::new(4);
    sleep(Duration::from_secs(60)).await;
    younger.append(1, "plain", &["expired"]).await;
    younger.configure(|config| config.retention_age = Duration::ZERO);
    younger.start_maintenance(1);
    younger.cluster.wait_until("the line is gone", async || younger.texts(1).await.is_empty()).await;
    let backup = younger.backup();

    let nodes = LineNodes::new(5);
    nodes.append(1, "numbered", &["a", "b", "a"]).await;
    let before = nodes.read(1, &LineQuery::default(), Direction::Forward).await;
    backup.restore(&nodes.cluster.client(2), 1).await.unwrap();
    let after = nodes.read(1, &LineQuery::default(), Direction::Forward).await;
    assert_eq!(Vec::from_iter(after.iter().map(text_of)), ["a", "b"]);
    assert!(after[0].position > before[1].position);
}

/// A backup of `count` unsealed lines, each in an entry of its own, and their texts.
async fn backup_of_journal(count: usize) -> (StoreBackup, Vec<String>) {
    let (original, texts) = (LineNodes::new(4), Vec::from_iter((0..count).map(|number| number.to_string())));
    for text in &texts {
        original.append(1, "plain", &[text]).await;
    }
    (original.backup(), texts)
}

/// The key in which a restore counts its steps.
fn progress_key(nodes: &LineNodes) -> String {
    nodes.cluster.keys(SPACE).into_iter().find(|(key, _)| key.contains("/restore-steps/")).unwrap().0
}

/// A long journal takes few transactions. Each line arrives once and in order, although replies are lost and the store seals.
#[tokio::test(start_paused = true)]
async fn a_journal_is_restored_in_batches() {
    let (backup, texts) = backup_of_journal(1_100).await;
    for seed in 1..=4 {
        let nodes = LineNodes::new(seed);
        let client = nodes.cluster.client(2);
        nodes.start_maintenance(1);
        nodes.cluster.lose_replies(30);
        let restore = async || backup.restore(&client, nodes.cluster.below(usize::MAX) as u64).await.is_ok();
        nodes.cluster.wait_until("the restore ends", restore).await;
        nodes.cluster.lose_replies(0);
        nodes.wait_until_sealed().await;
        assert_eq!(nodes.texts(3).await, texts);
        assert!(backup.overlaps_with_cluster(&client).await.unwrap());
        let transactions = client.space(SPACE).get(progress_key(&nodes)).await.unwrap().unwrap().version.0;
        assert_eq!(transactions, 1 + 3, "the origin, then the entries");
        nodes.stop_maintenance();
    }
}

/// A restore continues after the steps that an earlier release has counted, and removes that count.
#[tokio::test(start_paused = true)]
async fn a_restore_of_an_earlier_release_is_continued() {
    let (backup, texts) = backup_of_journal(5).await;
    let (trial, nodes) = (LineNodes::new(1), LineNodes::new(2));
    backup.restore(&trial.cluster.client(1), 1).await.unwrap();
    let legacy_key = progress_key(&trial).replace("/restore-steps/", "/restored/");
    let client = nodes.cluster.client(1).space(SPACE);
    // The origin and two entries.
    for _ in 0..3 {
        client.transaction().put(&legacy_key, "").commit().await.unwrap();
    }
    backup.restore(&client, 1).await.unwrap();
    assert_eq!(nodes.texts(1).await, texts[2..]);
    assert!(client.get(&legacy_key).await.unwrap().is_none());
}

/// Queries agree with a scan when lines are spread over several blocks, segments and entries.
#[tokio::test(start_paused = true)]
async fn queries_span_blocks_segments_and_the_journal() {
    let (nodes, padding) = (LineNodes::new(2), "x".repeat(4_000));
    for round in 0..3 {
        for part in 0..4 {
            let first = (round * 4 + part) * 150;
            let texts = Vec::from_iter((first..first + 150).map(|number| format!("{padding} n{number}")));
            nodes.append(nodes.any_node(), ["plain1", "plain2", "numbered"][part % 3], &texts).await;
            sleep(Duration::from_secs(5)).await;
        }
        if round < 2 {
            nodes.start_maintenance(1);
            nodes.wait_until_sealed().await;
            nodes.stop_maintenance();
        }
    }
    let page =
        nodes.store(1).search(&LineQuery::default(), None, Direction::Forward, usize::MAX).await.unwrap();
    assert!(!page.is_complete && page.lines.len() < 1_100, "a page is bounded in bytes");
    let all = nodes.read(1, &LineQuery::default(), Direction::Forward).await;
    assert!(
        all.len() == 1_800 && (0..).zip(&all).all(|(n, line)| text_of(line) == format!("{padding} n{n}"))
    );
    assert_eq!(NODES.map(|node| nodes.store(node).senders().totals().accepted).iter().sum::<u64>(), 1_800);
    check_queries(&nodes, &all).await;
}

/// Retention removes the oldest lines first, also from the journal, while no disk takes another byte.
#[tokio::test(start_paused = true)]
async fn retention_works_on_full_disks() {
    let nodes = LineNodes::new(3);
    nodes.start_maintenance(1);
    for text in ["a", "b", "c"] {
        nodes.append(2, "plain", &[text]).await;
        nodes.wait_until_sealed().await;
    }
    let bytes = nodes.store(2).usage().await.unwrap().bytes;
    NODES.into_iter().for_each(|node| nodes.cluster.set_disk_capacity(node, Some(0)));
    nodes.append(2, "plain", &["d"]).await;
    nodes.configure(|config| config.retention_bytes = bytes - 1);
    nodes.cluster.wait_until("a segment is gone", async || nodes.texts(3).await == ["b", "c", "d"]).await;

    sleep(Duration::from_secs(100)).await;
    nodes.append(2, "plain", &["e"]).await;
    assert_eq!(nodes.snapshot().await.entries.len(), 2);
    nodes.configure(|config| config.retention_age = Duration::from_secs(60));
    nodes.cluster.wait_until("the old lines are gone", async || nodes.texts(3).await == ["e"]).await;
}

/// Deletes every copy of the segments that the kind of data describes with these first words.
async fn lose_segments(nodes: &LineNodes, description: &str) {
    let kind = LineStore::data_kind();
    let keys = nodes.cluster.keys(SPACE).into_iter();
    let described = keys.filter(|(key, value)| kind.describe(key.as_bytes(), value).starts_with(description));
    let blobs =
        Vec::from_iter(described.flat_map(|(key, value)| kind.blobs_of(key.as_bytes(), &value).unwrap()));
    assert!(!blobs.is_empty());
    for blob in blobs {
        nodes.cluster.lose_blob(blob).await;
    }
}

/// A lost segment fails the searches that need it, and stops neither other searches, nor merges, nor retention.
#[tokio::test(start_paused = true)]
async fn a_lost_segment_stops_nothing_else() {
    let nodes = LineNodes::new(5);
    nodes.start_maintenance(1);
    nodes.append(2, "plain", &["lost"]).await;
    nodes.wait_until_sealed().await;
    lose_segments(&nodes, "lines from 2023-11-14T22:13:").await;
    let from_ms = Some(nodes.store(2).usage().await.unwrap().oldest_ms.unwrap() + 1);
    let texts = Vec::from_iter((0..8).map(|number| format!("n{number}")));
    for text in &texts {
        nodes.append(2, "plain", &[text]).await;
        nodes.wait_until_sealed().await;
    }
    let count = async || nodes.snapshot().await.segments.len();
    nodes.cluster.wait_until("the other segments are merged", async || count().await == 2).await;

    let later = nodes.read(3, &LineQuery { from_ms, ..LineQuery::default() }, Direction::Forward).await;
    assert_eq!(Vec::from_iter(later.iter().map(text_of)), texts);
    let error = nodes.store(3).search(&LineQuery::default(), None, Direction::Forward, 99).await.unwrap_err();
    assert!(error.message.contains("flotilla damage list"), "{error}");

    nodes.configure(|config| config.retention_age = Duration::from_secs(1));
    nodes.cluster.wait_until("all has expired", async || count().await == 0).await;
}

/// Without the hashes of sealed lines, new lines are still found and sealed, and their resends hidden.
#[tokio::test(start_paused = true)]
async fn lost_hashes_stop_neither_searches_nor_sealing() {
    let nodes = LineNodes::new(6);
    nodes.start_maintenance(1);
    nodes.append(1, "numbered", &["a"]).await;
    nodes.wait_until_sealed().await;
    nodes.stop_maintenance();
    lose_segments(&nodes, "the hashes").await;
    nodes.append(1, "numbered", &["b", "b"]).await;
    assert_eq!(nodes.texts(2).await, ["a", "b"]);
    nodes.start_maintenance(3);
    nodes.wait_until_sealed().await;
    nodes.append(1, "numbered", &["b", "c"]).await;
    nodes.open(2);
    assert_eq!(nodes.texts(2).await, ["a", "b", "c"]);
}

/// Searches wait for as long as the clients ahead of them take.
#[test]
fn a_long_queue_of_searches_is_served() {
    run(async {
        let (nodes, all) = (LineNodes::new(1), LineQuery::default());
        let store = LineStore::new(nodes.engine(1).0.with_memory(RequestMemory::with_capacity(16 << 20)));
        nodes.append(1, "app", &["line"]).await;
        // A scan takes all of the readers' memory, so it waits for the previous page.
        let search = async || {
            let page = store.search(&all, None, Direction::Forward, 10).await.unwrap();
            sleep(Duration::from_secs(5)).await;
            assert_eq!(page.lines.len(), 1);
        };
        join_all((0..12).map(|_| search())).await;
    });
}

/// A follower waits for lines without memory, and wakes for the next one.
#[test]
fn idle_followers_hold_no_memory() {
    run(async {
        let (nodes, memory) = (LineNodes::new(1), RequestMemory::with_capacity(24 << 20));
        let store = LineStore::new(nodes.engine(1).0.with_memory(memory.clone()));
        nodes.append(1, "app", &["first"]).await;
        let mut waiting = Box::pin(store.wait_for_lines(store.end_position().await.unwrap()));
        assert!(timeout(REQUEST_TIMEOUT, &mut waiting).await.is_err());
        assert_eq!(memory.held_bytes(), 0);
        nodes.append(1, "app", &["second"]).await;
        timeout(REQUEST_TIMEOUT, waiting).await.unwrap().unwrap();
    });
}

/// The followers of one query get one copy of a line. That hides neither a later line nor another query's result.
#[test]
fn followers_share_a_line() {
    run(async {
        let (nodes, all) = (LineNodes::new(1), LineQuery::default());
        let store = LineStore::new(nodes.engine(1).0);
        nodes.append(1, "app", &["first"]).await;
        let pages = join_overlapping((0..20).map(|_| store.follow(&all, None))).await;
        let copies = pages.iter().map(|page| page.as_ref().unwrap().lines[0].raw.as_ptr()).collect_set();
        assert!(copies.len() < pages.len() / 2, "{} copies", copies.len());
        nodes.append(1, "app", &["second"]).await;
        let second = LineQuery { text: "second".to_owned(), ..LineQuery::default() };
        let pages = join_all([&all, &second].map(|query| store.follow(query, None))).await;
        assert_eq!(Vec::from_iter(pages.into_iter().map(|page| page.unwrap().lines.len())), [2, 1]);
    });
}

/// On a small node, pages are shorter and hold their memory until their text is sent. Without memory, a search is refused.
#[test]
fn searches_stay_within_the_budget() {
    run(async {
        let (nodes, memory, all) =
            (LineNodes::new(1), RequestMemory::with_capacity(24 << 20), LineQuery::default());
        let store = LineStore::new(nodes.engine(1).0.with_memory(memory.clone()));
        store.append("test", batch_of("app", &vec!["a"; 10_000])).await.unwrap();
        let first = store.search(&all, None, Direction::Forward, 10_000).await.unwrap();
        assert!(first.lines.len() < 10_000 && memory.held_bytes() == first.memory.bytes());
        let unsent = first.memory.attach_to(vec![0; 100], &BudgetHolder::default());
        assert_eq!(memory.held_bytes(), 100);

        let search_rest = || store.search(&all, first.cursor, Direction::Forward, 10_000);
        let others = memory.account("others", MemoryClass::Read).try_reserve(10 << 20).unwrap();
        assert_eq!(search_rest().await.unwrap_err().code, Code::Overloaded);
        drop((others, unsent));
        assert_eq!(first.lines.len() + search_rest().await.unwrap().lines.len(), 10_000);
        assert_eq!(memory.held_bytes(), 0);
    });
}
