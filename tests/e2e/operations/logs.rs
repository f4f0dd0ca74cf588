//! The nodes' logs after failures.

use crate::support::{ClusterExt, ShapeExt, one_node, until};
use reqwest::Method;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use tests::{Cluster, Shape, run};
use tokio::net::unix::pipe;

/// What only `Debug` output and openraft's types contain.
const DUMP_MARKS: [&str; 8] = ["Some(", "=None", "Ok(", "Err(", "Id(", " { ", "openraft", "log_id"];

/// Values that may be logged with `Debug`: durations, quoted text, and the names of failpoints.
const READABLE_DEBUG_VALUES: [&str; 7] = [
    "took",
    "requested_at.elapsed",
    "pause",
    "rest",
    "warnings.to_string",
    "String::from_utf8_lossy",
    "point",
];

/// The value of the field `name` in a log line.
fn field<'a>(line: &'a str, name: &str) -> &'a str {
    line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
}

/// Through a suspension, a kill, a shard move, a join and a removal, every new leader is logged once with group and term, the
/// suspension is not blamed on a disk, and no line holds an internal structure.
#[tokio::test(flavor = "multi_thread")]
async fn logs_name_leaders_and_hold_no_dumps() {
    let mut cluster = Cluster::start(Shape { groups: 2, ..Shape::default() }.with_fast_elections()).await;
    let other_group = 3 - cluster.owner(0).await;
    cluster.move_shard(0, other_group).await;
    cluster.owner(0).await;

    let suspended = cluster.leader(1).await;
    let api = cluster.api(suspended);
    // Keeps the disk busy, so that the suspension is likely to fall into a sync. The writes themselves may fail.
    let writer = common::task::spawn(async move {
        loop {
            api.try_send("PUT /v1/kv/k", "v").await;
        }
    });
    let successors = |cluster: &Cluster| {
        let logs: String = cluster.nodes().iter().map(|node| node.log()).collect();
        logs.lines()
            .filter(|line| line.contains("new leader elected") && field(line, "group") == "g1")
            .count()
    };
    let before = successors(&cluster);
    cluster.change(Method::PUT, "/v1/cluster/nodes", r#"{"dead_after_ms":60000}"#).await;
    cluster.node(suspended).signal("STOP");
    let began = tokio::time::Instant::now();
    until("a successor is logged, and the suspension has lasted", async || {
        successors(&cluster) > before && began.elapsed().as_secs() >= 2
    })
    .await;
    cluster.node(suspended).signal("CONT");
    writer.abort();

    cluster.kill_leader(1).await;
    cluster.start_all().await;
    cluster.join(4, &[1]).await;
    let nodes = cluster.node(1).http().to_owned();
    until("n3 is drained and removed", async || {
        run(["node", "drain", "3", "--nodes", &nodes]).await;
        let removed = run(["node", "remove", "3", "--nodes", &nodes]).await;
        removed.code() == Some(0) || cluster.nodes()[2].log().contains("was removed")
    })
    .await;
    assert_eq!(cluster.node(3).ended().await.code(), Some(3));

    let logs: String = cluster.nodes().iter().map(|node| node.log()).collect();
    assert!(
        logs.contains("members changed: add n4 at ") && logs.contains("following a new leader"),
        "{logs}"
    );
    let mut elections = BTreeSet::new();
    for line in logs.lines() {
        assert!(!DUMP_MARKS.iter().any(|mark| line.contains(mark)), "an internal structure: {line}");
        if line.contains("new leader") {
            let election = ["node", "group", "term"].map(|name| field(line, name));
            assert!(!election.contains(&"") && field(line, "leader").starts_with('n'), "{line}");
            assert!(elections.insert(election), "logged twice: {line}");
        }
        if line.contains("disk is slow") {
            assert!(field(line, "longest_ms").parse::<u64>().expect("a number") < 2_000, "{line}");
        }
    }
}

/// No log statement at `info` or above formats a structure with `Debug`, also on paths that no test takes.
#[test]
fn log_statements_use_no_debug_formatting() {
    let mut folders: Vec<_> =
        ["client", "flotilla", "kvserver", "libs", "raftstore", "services", "shardctrler", "storage"]
            .map(|name| Path::new("..").join(name))
            .into();
    let (mut statement_count, mut dumps) = (0, Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder of the sources") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = std::fs::read_to_string(&path).expect("UTF-8");
                let source = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
                for statement in log_statements(source) {
                    statement_count += 1;
                    if has_debug_value(statement) {
                        dumps.push(format!("{}: {statement}", path.display()));
                    }
                }
            }
        }
    }
    assert!(statement_count > 100 && dumps.is_empty(), "{statement_count} statements: {dumps:#?}");
}

/// The arguments of every `info!`, `warn!` and `error!` in `source`.
fn log_statements(source: &str) -> impl Iterator<Item = &str> {
    let starts = ["tracing::info!", "tracing::warn!", "tracing::error!"].into_iter();
    starts.flat_map(|name| source.split(name).skip(1)).map(|rest| {
        let mut depth = 0;
        let end = rest.find(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            depth == 0
        });
        &rest[..end.unwrap_or(rest.len())]
    })
}

/// Whether `statement` has `?value` or `{value:?}` for a value that is not known to read well.
fn has_debug_value(statement: &str) -> bool {
    statement.match_indices('?').any(|(at, _)| {
        let (before, after) = (&statement[..at], &statement[at + 1..]);
        if before.ends_with([' ', '(']) {
            !READABLE_DEBUG_VALUES.iter().any(|value| after.starts_with(value))
        } else {
            after.starts_with('}')
                && !READABLE_DEBUG_VALUES.iter().any(|value| before.ends_with(&format!("{value}:")))
        }
    })
}

/// A node with one worker thread starts, serves and stops while its stderr is a full pipe.
#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_log_stops_nothing() {
    let mut cluster = Cluster::prepare(&one_node().with(&["worker_threads=1", "log=debug"]));
    let log = cluster.directory().join("n1.log");
    assert!(std::process::Command::new("mkfifo").arg(&log).status().unwrap().success());
    let _stalled_reader = pipe::OpenOptions::new().open_receiver(&log).unwrap();
    let filler = pipe::OpenOptions::new().open_sender(&log).unwrap();
    filler.writable().await.unwrap();
    let full = std::iter::repeat_with(|| filler.try_write(&[b'.'; 1024])).find_map(Result::err);
    assert_eq!(full.unwrap().kind(), ErrorKind::WouldBlock);

    cluster.node(1).start();
    // A failure prints the log, and reading the pipe would never end.
    std::fs::remove_file(&log).unwrap();
    cluster.node(1).ready().await;
    cluster.api(1).retry("PUT /v1/kv/k", "v").await;
    assert_eq!(cluster.api(1).retry("GET /v1/kv/k", "").await.text(), "v");
    assert!(cluster.node(1).stop().await.success());
}
