//! Merges the recent log lines of all nodes. Each node keeps its own, and is polled while the log page is open.

use crate::on_demand::{PollResultSender, Poller};
use common::sort::SortIndirect;
use futures_util::future::join_all;
use proto::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Host, LogLine, LogTail};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::Level;

/// The route at which nodes serve their log lines.
pub(crate) const PATH: &str = "/v1/console/log";

/// The maximum number of lines in the merged log.
const LINES_MAX: usize = 4_000;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A node that takes longer is read in the next poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(900);

/// A log line as a node serves it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LogLine")]
pub(crate) struct LogLineJson {
    number: u64,
    time_ms: u64,
    level: String,
    node: Option<String>,
    text: String,
}

/// A line in the merged log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MergedLogLine {
    /// Consecutive line number.
    pub(crate) id: u64,
    /// In milliseconds since 1970, by its node's clock.
    pub(crate) time_ms: u64,
    /// The node that logged it, as in `n2`; `None` if nodes share a process and the line names none.
    pub(crate) node: Option<String>,
    pub(crate) level: Level,
    /// The module that wrote it, and the message.
    pub(crate) text: String,
}

/// See the [module](self).
pub(crate) struct LogCollector {
    host: Host,
    /// By time, the latest last.
    entries: VecDeque<MergedLogLine>,
    /// The number of the last line read from each node.
    read: BTreeMap<NodeId, u64>,
    last_id: u64,
}

/// The lines after line `after`, for another node's console; all lines if the process has restarted with its clock set back.
pub(crate) fn log_lines_after(log: &LogTail, after: u64) -> Vec<LogLineJson> {
    let is_anew = || log.after(0).last().is_none_or(|last| last.number < after);
    let lines = if is_anew() { log.after(0) } else { log.after(after) };
    lines.into_iter().map(LogLineJson::from).collect()
}

impl From<LogLine> for LogLineJson {
    fn from(LogLine { number, time_ms, level, node, target, text }: LogLine) -> Self {
        Self { number, time_ms, level: level.to_string(), node, text: format!("{target}: {text}") }
    }
}

impl Poller for LogCollector {
    type Seen = Vec<MergedLogLine>;

    async fn run_polling(&mut self, latest: &PollResultSender<Vec<MergedLogLine>>) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut stopping = self.host.stopping();
        loop {
            tokio::select! {
                () = &mut stopping => return,
                _ = ticks.tick() => {}
            }
            let lines_by_node = self.fetch_new_lines().await;
            if self.append_lines(lines_by_node) || latest.borrow().is_none() {
                latest.send_replace(Some(Arc::new(self.entries.iter().cloned().collect())));
            }
        }
    }
}

impl LogCollector {
    pub(crate) fn new(host: Host) -> Self {
        Self { host, entries: VecDeque::new(), read: BTreeMap::new(), last_id: 0 }
    }

    /// Fetches each node's new lines.
    async fn fetch_new_lines(&self) -> Vec<(NodeId, Vec<LogLineJson>)> {
        let read = |node| self.read.get(&node).copied().unwrap_or_default();
        let own = self.host.node();
        let mut lines_by_node = vec![(own, log_lines_after(&self.host.log(), read(own)))];
        if self.shares_its_log() {
            return lines_by_node;
        }
        let nodes =
            timeout(POLL_TIMEOUT, self.host.nodes()).await.ok().and_then(Result::ok).unwrap_or_default();
        let others = nodes.into_iter().filter(|node| node.id != own).map(|node| async move {
            let path = format!("{PATH}?after={}", read(node.id));
            let lines = timeout(POLL_TIMEOUT, self.host.look(&node.http, &path)).await.ok()?.ok()?;
            Some((node.id, serde_json::from_slice(&lines).ok()?))
        });
        lines_by_node.extend(join_all(others).await.into_iter().flatten());
        lines_by_node
    }

    /// Appends the fetched lines and returns whether there were any.
    fn append_lines(&mut self, lines_by_node: Vec<(NodeId, Vec<LogLineJson>)>) -> bool {
        let shares_its_log = self.shares_its_log();
        let mut new = Vec::new();
        for (node, lines) in lines_by_node {
            if let Some(last) = lines.last() {
                self.read.insert(node, last.number);
            }
            new.extend(lines.into_iter().map(|mut line| {
                if !shares_its_log {
                    line.node = Some(node.to_string());
                }
                line
            }));
        }
        new.sort_indirect_by_key(|line| line.time_ms);
        let is_news = !new.is_empty();
        for LogLineJson { time_ms, level, node, text, .. } in new {
            self.last_id += 1;
            let level = level.parse().unwrap_or(Level::INFO);
            self.entries.push_back(MergedLogLine { id: self.last_id, time_ms, node, level, text });
        }
        self.entries.drain(..self.entries.len().saturating_sub(LINES_MAX));
        is_news
    }

    /// The nodes of `flotilla dev` are one process.
    fn shares_its_log(&self) -> bool {
        self.host.playground().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader resumes where it stopped, and reads a new process's lines from the start.
    #[test]
    fn lines_go_on() {
        let log = LogTail::new(8);
        assert!(log_lines_after(&log, 0).is_empty());
        for text in ["one", "two", "three"] {
            log.push(LogLine {
                number: 0,
                time_ms: 1,
                level: Level::WARN,
                node: None,
                target: "test",
                text: text.to_owned(),
            });
        }
        let lines_after =
            |after| log_lines_after(&log, after).into_iter().map(|line| line.text).collect::<Vec<_>>();
        let all = ["test: one", "test: two", "test: three"];
        let first = log_lines_after(&log, 0)[0].number;
        assert_eq!((lines_after(first + 1), lines_after(first + 2)), (vec![all[2].to_owned()], vec![]));
        assert_eq!(
            (lines_after(first + 70), lines_after(first - 1)),
            (all.map(str::to_owned).into(), lines_after(0))
        );
        assert_eq!("WARN".parse::<Level>().ok(), Some(Level::WARN));
    }
}
