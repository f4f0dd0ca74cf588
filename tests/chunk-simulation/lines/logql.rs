//! LogQL against the store, before and after a seal.

use super::{LineNodes, batch_of, lose_segments};
use futures_util::future::join_all;
use service_host::{BudgetHolder, MemoryClass, RequestMemory};
use service_lines::{Direction, LineQuery, LineStore, NewLine, Severity};
use service_logql::{
    EntryRange, ListingPage, LogqlQuery, MetricQuery, StreamListing, StreamListingProjection, StreamSelector,
};
use service_promql::{QUERY_TIMEOUT, QueryError, QueryResult};
use service_series::MemoryMeter;
use std::time::Duration;

const SECOND_NS: i64 = 1_000_000_000;

fn meter() -> MemoryMeter {
    MemoryMeter::new(&RequestMemory::default().account("test", MemoryClass::Read))
}

/// Sixty requests of `shop`, one a second up to the returned time, and a line of `cron` without labels.
async fn store_requests(nodes: &LineNodes) -> i64 {
    let end_ns = (nodes.now_ns().await / SECOND_NS - 3_600) * SECOND_NS;
    let texts =
        Vec::from_iter((0..60).map(|age| format!("request id=r{age} took={age}ms path=/p{}", age % 2)));
    let requests = (0..).zip(&texts).map(|(age, text)| NewLine {
        raw: text.as_bytes(),
        host: "web-1",
        program: "shop",
        severity: if age % 10 == 0 { Severity::Error } else { Severity::Info },
        labels: r#"app="shop" namespace="prod""#,
        sent_ns: Some(end_ns - age * SECOND_NS),
        is_numbered: true,
        ..NewLine::default()
    });
    let cron =
        NewLine { raw: b"done", host: "db", program: "cron", sent_ns: Some(end_ns), ..NewLine::default() };
    nodes.append_lines(requests.chain([NewLine { is_numbered: true, ..cron }])).await;
    end_ns
}

async fn evaluate(nodes: &LineNodes, query: &str, time_ns: i64) -> Result<String, QueryError> {
    Ok(match MetricQuery::parse(query)?.instant(&nodes.store(2), &meter(), time_ns / 1_000_000).await? {
        QueryResult::Vector(vector) => {
            let mut series = Vec::from_iter(vector.iter().map(|(labels, value)| format!("{labels} {value}")));
            series.sort();
            series.join(", ")
        }
        other => format!("{other:?}"),
    })
}

async fn entries(nodes: &LineNodes, query: &str, range: EntryRange) -> Vec<(i64, String)> {
    let LogqlQuery::Log(query) = LogqlQuery::parse(query).unwrap() else { panic!("{query}") };
    query.entries(&nodes.store(3), &meter(), &range).await.unwrap().streams.into_values().flatten().collect()
}

#[tokio::test(start_paused = true)]
async fn metric_queries_give_exact_numbers() {
    let nodes = LineNodes::new(1);
    let end_ns = store_requests(&nodes).await;
    for _ in ["journal", "segment"] {
        for (query, expected) in [
            ("vector(1)+vector(1)", "{} 2"),
            ("1 / 0", "Scalar(NaN)"),
            ("1 + sum(vector(1) / vector(0))", "{} NaN"),
            ("vector(1) / 0 > 5", ""),
            ("2 ^ 3 * -1", "Scalar(-8.0)"),
            (r#"sum(count_over_time({namespace="prod"}[10s]))"#, "{} 10"),
            (r#"sum(rate({host="web-1"} |= "id=r1" [20s] offset 10s))"#, "{} 0.5"),
            (r#"sum(count_over_time({service_name="shop"} |= " id=r7 " or "d=r8 too" [1h]))"#, "{} 2"),
            (
                r#"sum by (level, detected_level) (count_over_time({app="shop"} | drop __error__[1m]))"#,
                r#"{detected_level="error", level="error"} 6, {detected_level="info", level="info"} 54"#,
            ),
            (
                r#"sum(count_over_time({detected_level="error"}[1m])) by (app) / on () sum(count_over_time({app!=""}[1m]))"#,
                "{} 0.1",
            ),
            (
                r#"sum by (path) (count_over_time({app="shop"} | logfmt | took > 50ms [1m]))"#,
                r#"{path="/p0"} 4, {path="/p1"} 5"#,
            ),
            (r#"topk(1, sum by (host) (bytes_over_time({program=~"c.*|x"}[1m])))"#, r#"{host="db"} 4"#),
            (r#"count(count_over_time({app="shop"} | logfmt [1m]))"#, "{} 60"),
            (r#"max(max_over_time({app="shop"} | logfmt | unwrap duration(took) [1m]))"#, "{} 0.059"),
            (
                r#"quantile_over_time(0.5, {app="shop"} | regexp `(?P<n>\d+)ms` | unwrap n [4s]) by (app)"#,
                r#"{app="shop"} 1.5"#,
            ),
            (r#"first_over_time({app="shop"} | regexp `(?P<n>\d+)ms` | unwrap n [4s]) by ()"#, "{} 3"),
            (r#"absent_over_time({app="gone", host=~".+"}[1m])"#, r#"{app="gone"} 1"#),
            (r#"absent_over_time({app="shop"}[1m]) or vector(0)"#, "{} 0"),
            (r#"sum by (app) (rate({app="shop"} | json | __error__="" [1m]))"#, ""),
            (
                r#"label_replace(sum by (host) (rate({app="shop"}[1m])) > bool 0, "n", "$1", "host", `web-(\d)`)"#,
                r#"{host="web-1", n="1"} 1"#,
            ),
        ] {
            assert_eq!(evaluate(&nodes, query, end_ns).await.as_deref(), Ok(expected), "{query}");
        }
        let (query, end_ms) =
            (MetricQuery::parse(r#"sum(count_over_time({app="shop"}[25s]))"#).unwrap(), end_ns / 1_000_000);
        let matrix =
            query.range(&nodes.store(1), &meter(), (end_ms - 70_000, end_ms + 30_000), 20_000).await.unwrap();
        let samples = Vec::from_iter(matrix[0].1.iter().map(|it| ((it.time_ms - end_ms) / 1_000, it.value)));
        assert_eq!(samples, [(-50, 10.0), (-30, 25.0), (-10, 25.0), (10, 15.0)]);
        nodes.seal().await;
    }
}

/// A stream with labels is one series, unless the query names a column. Lines without labels have only their columns.
#[tokio::test(start_paused = true)]
async fn the_delivering_address_does_not_split_a_stream() {
    let nodes = LineNodes::new(6);
    let end_ns = nodes.now_ns().await;
    for (program, labels) in [("shop", r#"app="shop""#), ("cron", "")] {
        let (sent_ns, severity) = (Some(end_ns - 9 * SECOND_NS), Severity::Info);
        let line =
            |host| NewLine { raw: b"a", host, program, labels, sent_ns, severity, ..NewLine::default() };
        nodes.append_lines(["one", "two"].map(line)).await;
    }
    for (query, expected) in [
        ("SHOP", r#"{app="shop", detected_level="info", service_name="shop"} 2"#),
        ("max without (app, detected_level, service_name, host) (SHOP)", "{} 2"),
        ("sum(SHOP / ignoring (host) SHOP)", "{} 1"),
        ("max by (host) (SHOP)", r#"{host="one"} 1, {host="two"} 1"#),
        (r#"count(label_replace(SHOP, "h", "$1", "host", "(.*)"))"#, "{} 2"),
        (r#"count(count_over_time({app="shop"} | keep host [1m]))"#, "{} 2"),
        (r#"count(count_over_time({app="shop", host!=""}[1m]) / SHOP)"#, "{} 2"),
        (r#"count(count_over_time({program="cron"}[1m]))"#, "{} 2"),
    ] {
        let query = query.replace("SHOP", r#"count_over_time({app="shop"}[1m])"#);
        assert_eq!(evaluate(&nodes, &query, end_ns).await.as_deref(), Ok(expected), "{query}");
    }
}

/// Clients that page by time alone get past a second with many lines.
#[tokio::test(start_paused = true)]
async fn lines_of_a_whole_second_have_distinct_times() {
    let nodes = LineNodes::new(4);
    let sent_ns = Some((nodes.now_ns().await / SECOND_NS - 60) * SECOND_NS);
    nodes.append_lines((0..3).map(|_| NewLine { raw: b"same", sent_ns, ..NewLine::default() })).await;
    for _ in ["journal", "segment"] {
        let all = entries(&nodes, "{}", EntryRange::new(0..i64::MAX, Direction::Forward, 9)).await;
        assert!(all.len() == 3 && all.is_sorted_by(|one, next| one.0 < next.0), "{all:?}");
        let rest = EntryRange::new(all[1].0..i64::MAX, Direction::Forward, 9);
        assert_eq!(entries(&nodes, "{}", rest).await, all[1..]);
        nodes.seal().await;
    }
}

/// A line that looks like one of level 3 with decoded strings decides nothing for its neighbours.
#[tokio::test(start_paused = true)]
async fn one_line_cannot_take_the_labels_of_its_stream() {
    let nodes = LineNodes::new(5);
    let texts = [r#"{"a":"\n"}"#, "plain", r"C:\ {b}", r#"{"c":"\n"}"#];
    let line = |raw| NewLine { raw, labels: r#"app="shop""#, ..NewLine::default() };
    nodes.append_lines(texts.map(str::as_bytes).map(line)).await;
    let found = entries(&nodes, r#"{app="shop"}"#, EntryRange::new(0..i64::MAX, Direction::Forward, 9)).await;
    assert_eq!(Vec::from_iter(found.iter().map(|entry| &*entry.1)), texts[1..3]);
}

/// A line that does not parse, a lack of memory and a lost segment fail a query.
#[tokio::test(start_paused = true)]
async fn a_metric_query_is_never_partial() {
    let nodes = LineNodes::new(2);
    let end_ns = store_requests(&nodes).await;
    let error = evaluate(&nodes, r#"rate({app="shop"} | json [1m])"#, end_ns).await.unwrap_err();
    assert!(error.to_string().contains("JSONParserErr"), "{error}");
    let small = MemoryMeter::new(&RequestMemory::with_capacity(1 << 20).account("test", MemoryClass::Read));
    let (query, end_ms) = (MetricQuery::parse("rate({} | logfmt [1d])").unwrap(), end_ns / 1_000_000);
    let error = query.range(&nodes.store(1), &small, (end_ms, end_ms + 10_000), 1).await.unwrap_err();
    assert!(error.to_string().contains("memory"), "{error}");
    nodes.seal().await;
    lose_segments(&nodes, "lines").await;
    assert!(matches!(evaluate(&nodes, "rate({}[1m])", end_ns).await, Err(QueryError::Store(_))));
}

#[tokio::test(start_paused = true)]
async fn log_queries_give_entries_and_streams() {
    let nodes = LineNodes::new(3);
    let end_ns = store_requests(&nodes).await;
    nodes
        .append_lines((0..3).map(|_| NewLine { raw: b"same", program: "undated", ..NewLine::default() }))
        .await;
    for _ in ["journal", "segment"] {
        let query = r#"{app="shop"} | logfmt | path="/p1" | keep app"#;
        let ages = async |range| {
            Vec::from_iter(entries(&nodes, query, range).await.iter().map(|it| (end_ns - it.0) / SECOND_NS))
        };
        assert_eq!(ages(EntryRange::new(0..end_ns - SECOND_NS, Direction::Backward, 2)).await, [3, 5]);
        let mut sparse = EntryRange::new(end_ns - 31 * SECOND_NS..end_ns, Direction::Forward, 3);
        sparse.interval_ns = 9 * SECOND_NS as u64;
        assert_eq!(ages(sparse).await, [31, 21, 11]);

        let undated =
            entries(&nodes, r#"{program="undated"}"#, EntryRange::new(0..i64::MAX, Direction::Forward, 9))
                .await;
        assert!(undated.len() == 3 && undated.is_sorted_by(|one, next| one.0 < next.0), "{undated:?}");
        let rest = EntryRange::new(undated[1].0..i64::MAX, Direction::Forward, 9);
        assert_eq!(entries(&nodes, "{}", rest).await, undated[1..]);

        let list = async |duration| {
            let selectors = vec![StreamSelector::parse(r#"{namespace="prod"}"#).unwrap()];
            StreamListing::load(&nodes.store(1), &meter(), selectors, 0..i64::MAX, duration).await.unwrap()
        };
        let listing = list(Duration::from_secs(3_600)).await;
        let streams = Vec::from_iter(
            listing.streams.iter().map(|(labels, it)| (labels.get("level").unwrap(), it.entries)),
        );
        assert_eq!((streams, listing.is_partial), (vec![("error", 6), ("info", 54)], false));
        assert!(list(Duration::ZERO).await.is_partial);
        nodes.seal().await;
    }
}

/// A request's query is answered although it has waited behind searches for longer than its timeout.
#[tokio::test(start_paused = true)]
async fn queueing_uses_up_no_query_time() {
    let (nodes, all, meter) = (LineNodes::new(1), LineQuery::default(), meter());
    let store = LineStore::new(nodes.engine(1).0.with_memory(RequestMemory::with_capacity(16 << 20)));
    let end_ms = store_requests(&nodes).await / 1_000_000;
    // A search takes all of the readers' memory, so it waits for the previous page.
    let search = async || {
        let _page = store.search(&all, None, Direction::Forward, 10).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
    };
    let query = MetricQuery::parse(r#"sum(count_over_time({app="shop"}[10s]))"#).unwrap();
    let request = async {
        tokio::time::sleep(Duration::from_secs(4)).await;
        let running = Box::pin(query.instant(&store, &meter, end_ms));
        BudgetHolder::default().limit_run_time(QUERY_TIMEOUT, running).await
    };
    let (_, answer) = tokio::join!(join_all((0..20).map(|_| search())), request);
    assert!(matches!(answer, Some(Ok(_))));
}

/// Rules count a refused line once, however often and wherever it is resent, and also once it is stored. Searches do not find it.
#[tokio::test(start_paused = true)]
async fn rules_count_refused_lines_once() {
    let nodes = LineNodes::new(1);
    let count = async || {
        let (store, time_ms) =
            (nodes.store(3).with_refused_lines(), nodes.now_ns().await / 1_000_000 + 1_000);
        let query = MetricQuery::parse("sum(count_over_time({}[5m]))").unwrap();
        let result = query.instant(&store, &meter(), time_ms).await.unwrap();
        let QueryResult::Vector(vector) = result else { panic!("{result:?}") };
        vector[0].1 as u64
    };
    nodes.append(1, "shop", &["a"]).await;
    nodes.cluster.refuse_journals(true);
    for node in [1, 1, 2, 1, 2] {
        tokio::time::sleep(Duration::from_secs(1)).await;
        nodes.store(node).append("test", batch_of("shop", &["a", "b", "b"])).await.unwrap_err();
        assert_eq!(count().await, 4);
    }
    assert_eq!(nodes.snapshot().await.overflow.len(), 2, "a node keeps a resent payload once");
    assert_eq!(nodes.texts(3).await, ["a"]);
    nodes.cluster.refuse_journals(false);
    nodes.append(1, "shop", &["a", "b", "b", "b"]).await;
    assert_eq!(count().await, 5);
}

/// The pages of a listing hold each item once and in order, however the lines have arrived.
#[tokio::test(start_paused = true)]
async fn listings_come_in_pages() {
    let nodes = LineNodes::new(1);
    for program in ["c", "a", "d", "ab", "c", "b", "a"] {
        nodes.append(1, program, &["line"]).await;
    }
    let (store, meter, duration) = (nodes.store(1), meter(), Duration::from_secs(3_600));
    for (part, label) in [
        (StreamListingProjection::Streams, "program"),
        (StreamListingProjection::LabelValues("program".into()), "__name__"),
    ] {
        let (mut next, mut pages) = (Some(ListingPage::default()), Vec::new());
        while let Some(mut page) = next {
            page.part = part.clone();
            let selectors = vec![StreamSelector::parse("{}").unwrap()];
            let (listing, rest) =
                page.load(&store, &meter, selectors, 0..i64::MAX, duration, 2).await.unwrap();
            assert!(!listing.is_partial);
            pages.push(Vec::from_iter(listing.streams.keys().filter_map(|it| it.get(label))).join(" "));
            next = rest;
        }
        assert_eq!(pages, ["a ab", "b c", "d"]);
    }
}
