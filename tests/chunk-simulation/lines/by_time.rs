//! Searches by the lines' times, with backlogs, wrong clocks and lines without a time, in the journal and in segments.

use super::{LineNodes, lose_segments, text_of};
use common::sort::SortIndirect;
use service_lines::{Direction, Line, LineBatch, LineCursor, LineQuery, NewLine, SortedPage};
use std::time::Duration;
use tokio::time::sleep;

const SECOND_NS: i64 = 1_000_000_000;
const HOUR_NS: i64 = 3_600 * SECOND_NS;

impl LineNodes {
    pub(super) async fn now_ns(&self) -> i64 {
        self.engine(1).0.now_ms().await.unwrap() as i64 * 1_000_000
    }

    pub(super) async fn append_lines(&self, lines: impl IntoIterator<Item = NewLine<'_>>) {
        let mut batch = LineBatch::new();
        lines
            .into_iter()
            .for_each(|line| batch.push(&NewLine { message: 0..line.raw.len(), ..line }).unwrap());
        self.store(self.any_node()).append("test", batch).await.unwrap();
    }

    pub(super) async fn seal(&self) {
        self.start_maintenance(1);
        self.wait_until_sealed().await;
        self.stop_maintenance();
    }

    async fn next_page(
        &self,
        query: &LineQuery,
        page: &SortedPage,
        direction: Direction,
        lines_max: usize,
    ) -> SortedPage {
        let cursor = match page.cursor {
            Some(LineCursor::Time(cursor)) => Some(cursor),
            _ => None,
        };
        self.store(self.any_node()).search_sorted(query, (cursor, None), direction, lines_max).await.unwrap()
    }

    /// All matching lines, oldest first, read in pages of random sizes.
    async fn read_sorted(&self, query: &LineQuery, direction: Direction) -> Vec<Line> {
        let (mut lines, mut page) = (Vec::new(), SortedPage::default());
        while !page.is_complete {
            page = self.next_page(query, &page, direction, 1 << (5 + self.cluster.below(8))).await;
            lines.append(&mut page.lines);
        }
        if direction == Direction::Backward {
            lines.reverse();
        }
        lines
    }
}

fn line_at(text: &str, sent_ns: Option<i64>) -> NewLine<'_> {
    NewLine { raw: text.as_bytes(), sent_ns, ..NewLine::default() }
}

/// Pages and histograms agree with a sorted list of all lines.
#[tokio::test(start_paused = true)]
async fn searches_agree_with_a_sorted_list() {
    let (nodes, padding) = (LineNodes::new(7), "x".repeat(3_000));
    let start_ns = nodes.now_ns().await;
    for round in 0..9 {
        let now_ns = nodes.now_ns().await;
        let texts = Vec::from_iter((0..200).map(|number| format!("{padding} n{} r{round}", number % 7)));
        let sent_ns = |number: i64| match nodes.cluster.below(7) {
            0 => None,
            1 => Some(number),
            2 => Some(now_ns + HOUR_NS),
            3 => Some(now_ns - 24 * HOUR_NS + number),
            4 => Some(start_ns - HOUR_NS),
            5 => Some(now_ns - nodes.cluster.below(100_000) as i64 * SECOND_NS),
            _ => Some(now_ns + 60 * SECOND_NS - number),
        };
        nodes.append_lines((0..).zip(&texts).map(|(number, text)| line_at(text, sent_ns(number)))).await;
        sleep(Duration::from_secs(50)).await;
        if round % 3 == 0 {
            nodes.seal().await;
        }
    }
    let mut all = nodes.read(1, &LineQuery::default(), Direction::Forward).await;
    for line in &all {
        let arrival_ns = line.time_ms as i64 * 1_000_000;
        let sent_ns = line.sent_ns.filter(|sent_ns| (1_000..arrival_ns + HOUR_NS / 2).contains(sent_ns));
        assert_eq!(line.time_ns(), sent_ns.unwrap_or(arrival_ns));
    }
    all.sort_indirect_by_key(|line| (line.time_ns(), line.position));
    let time_ms = |line: &Line| line.time_ns() as u64 / 1_000_000;
    for (text, range) in [("", None), ("n3", None), ("", Some((100, 700))), ("n3 OR r4", Some((500, 1_500)))]
    {
        let (from_ms, to_ms) = range.map(|(from, to)| (time_ms(&all[from]), time_ms(&all[to]))).unzip();
        let query = LineQuery { from_ms, to_ms, text: text.into(), ..LineQuery::default() };
        let matches = |line: &&Line| {
            (from_ms.unwrap_or(0)..to_ms.unwrap_or(u64::MAX)).contains(&time_ms(line))
                && text.split(" OR ").any(|word| text_of(line)[padding.len()..].contains(word))
        };
        let expected = Vec::from_iter(all.iter().filter(matches).cloned());
        for direction in [Direction::Forward, Direction::Backward] {
            assert!(nodes.read_sorted(&query, direction).await == expected, "{query:?} {direction:?}");
        }
        for buckets in [1, 9] {
            let histogram = nodes.store(2).by_time().histogram(&query, buckets).await.unwrap();
            let mut counts = vec![0; buckets];
            expected.iter().for_each(|line| {
                counts[((time_ms(line) - histogram.from_ms) / histogram.bucket_ms) as usize] += 1
            });
            assert_eq!(histogram.counts, counts, "{query:?}");
        }
    }
}

/// A backlog that arrives between two pages is neither lost nor mixed in: it follows from the last cursor.
#[tokio::test(start_paused = true)]
async fn late_lines_follow_a_search() {
    let (nodes, all) = (LineNodes::new(8), LineQuery::default());
    let hours_ago = async |hours| Some(nodes.now_ns().await - hours * HOUR_NS);
    nodes
        .append_lines([
            line_at("c", None),
            line_at("b", hours_ago(2).await),
            line_at("a", hours_ago(3).await),
        ])
        .await;
    let first = nodes.next_page(&all, &SortedPage::default(), Direction::Forward, 1).await;
    nodes.append_lines([line_at("recent", hours_ago(1).await), line_at("old", hours_ago(4).await)]).await;
    nodes.seal().await;
    let rest = nodes.next_page(&all, &first, Direction::Forward, 9).await;
    let late = nodes.store(1).follow(&all, rest.cursor.map(LineCursor::position)).await.unwrap();
    let texts = Vec::from_iter([first.lines, rest.lines, late.lines].iter().flatten().map(text_of));
    assert_eq!(texts, ["a", "b", "c", "recent", "old"]);
}

/// A segment is not read for the time between its senders' clocks, nor for a page that newer lines fill. It expires by arrival.
#[tokio::test(start_paused = true)]
async fn spans_of_time_rule_out_segments() {
    let nodes = LineNodes::new(9);
    let now_ns = nodes.now_ns().await;
    nodes.append_lines([line_at("ancient", Some(now_ns - 9_000 * HOUR_NS)), line_at("now", None)]).await;
    nodes.seal().await;
    nodes.start_maintenance(1);
    sleep(Duration::from_secs(120)).await;
    nodes.stop_maintenance();
    assert_eq!(nodes.store(1).usage().await.unwrap().lines, 2);
    lose_segments(&nodes, "lines").await;
    nodes.append_lines([line_at("backlog", Some(now_ns - HOUR_NS)), line_at("later", None)]).await;
    let [from_ms, to_ms] = [2 * HOUR_NS, SECOND_NS].map(|age_ns| Some((now_ns - age_ns) as u64 / 1_000_000));
    let between =
        nodes.read_sorted(&LineQuery { from_ms, to_ms, ..LineQuery::default() }, Direction::Forward).await;
    let newest = nodes.next_page(&LineQuery::default(), &SortedPage::default(), Direction::Backward, 1).await;
    assert_eq!(Vec::from_iter(between.iter().chain(&newest.lines).map(text_of)), ["backlog", "later"]);
}
