//! The last lines of the process's log, for the console. Lines are numbered so that a reader can resume, and limited in
//! count and length. The tail also remembers which lines the cluster has stored, because the nodes of one process share it.

use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::{self, watch};
use tracing::Level;

/// Longer lines are truncated to this many bytes.
const LINE_BYTES_MAX: usize = 4 << 10;

/// One line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Greater than the previous line's number, and than any of an earlier process unless the clock was set back. The tail
    /// assigns it.
    pub number: u64,
    /// When it was written, in milliseconds since 1970.
    pub time_ms: u64,
    /// The severity.
    pub level: Level,
    /// The node that the line names, if any; several nodes may share a process.
    pub node: Option<String>,
    /// The module that wrote it.
    pub target: &'static str,
    /// The message.
    pub text: String,
}

/// A ring buffer of recent log lines.
#[derive(Debug)]
pub struct LogTail {
    ring: Mutex<LogRing>,
    lines_max: usize,
    /// The number of the last line.
    last: watch::Sender<u64>,
    recorded: sync::Mutex<RecordCursor>,
}

/// The lines that the cluster has not stored yet. Other callers of [`LogTail::unrecorded`] wait while this exists, and get the
/// same lines unless it was [marked](Self::mark_recorded).
#[derive(Debug)]
pub struct UnrecordedLogLines<'a> {
    /// Oldest first. Debug and trace lines are left out: storing a line causes more of them.
    pub lines: Vec<LogLine>,
    /// How many such lines left the ring before they were stored.
    pub lost: u64,
    end: RecordCursor,
    recorded: sync::MutexGuard<'a, RecordCursor>,
}

#[derive(Debug, Default)]
struct LogRing {
    lines: VecDeque<LogLine>,
    /// How many lines of the level info or more severe there have been.
    recordable: u64,
}

/// A line's number, and [`LogRing::recordable`] after that line.
#[derive(Clone, Copy, Debug, Default)]
struct RecordCursor {
    number: u64,
    recordable: u64,
}

impl UnrecordedLogLines<'_> {
    /// Notes that the lines are stored and the lost ones counted.
    pub fn mark_recorded(mut self) {
        *self.recorded = self.end;
    }
}

impl LogTail {
    /// Keeps the last `lines_max` lines, one at least.
    pub fn new(lines_max: usize) -> Self {
        let (ring, recorded) = Default::default();
        Self { ring, lines_max: lines_max.max(1), last: watch::Sender::new(0), recorded }
    }

    /// Adds `line` under the next number, without any token's secret. Logs nothing itself: the log calls this.
    pub fn push(&self, mut line: LogLine) {
        line.text = access::redact_secrets(&line.text).into_owned();
        line.text.truncate(line.text.floor_char_boundary(LINE_BYTES_MAX));
        let mut ring = self.ring.lock();
        // No process sustains one line per microsecond, so the next process's numbers start above this one's.
        let number = (*self.last.borrow() + 1).max(1_000 * line.time_ms);
        if ring.lines.len() == self.lines_max {
            ring.lines.pop_front();
        }
        ring.recordable += u64::from(line.level <= Level::INFO);
        ring.lines.push_back(LogLine { number, ..line });
        self.last.send_replace(number);
    }

    /// The retained lines after line `number`; all of them for 0.
    pub fn after(&self, number: u64) -> Vec<LogLine> {
        self.ring.lock().lines.iter().filter(|line| line.number > number).cloned().collect()
    }

    /// The lines to store in the cluster next.
    pub async fn unrecorded(&self) -> UnrecordedLogLines<'_> {
        let recorded = self.recorded.lock().await;
        let ring = self.ring.lock();
        let first = ring.lines.partition_point(|line| line.number <= recorded.number);
        let lines: Vec<_> =
            ring.lines.range(first..).filter(|line| line.level <= Level::INFO).cloned().collect();
        let lost = ring.recordable - recorded.recordable - lines.len() as u64;
        let end = RecordCursor { number: *self.last.borrow(), recordable: ring.recordable };
        UnrecordedLogLines { lines, lost, end, recorded }
    }

    /// Waits until there is a line after line `number`.
    pub async fn grown(&self, number: u64) {
        let grown = self.last.subscribe().wait_for(|last| *last > number).await.is_ok();
        assert!(grown, "the sender lives as long as this");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> LogLine {
        LogLine {
            number: 0,
            time_ms: 1,
            level: Level::INFO,
            node: None,
            target: "test",
            text: text.to_owned(),
        }
    }

    /// The oldest line is evicted, numbers keep increasing, and a reader gets the lines it missed.
    #[tokio::test]
    async fn the_last_lines_stay() {
        let tail = LogTail::new(2);
        for text in ["one", "two", &"ü".repeat(LINE_BYTES_MAX)] {
            tail.push(line(text));
        }
        let lines = tail.after(0);
        let second = lines[0].number;
        assert_eq!((lines.len(), lines[1].number, lines[0].text.as_str()), (2, second + 1, "two"));
        assert_eq!(lines[1].text.len(), LINE_BYTES_MAX);
        assert_eq!(tail.after(second), lines[1..]);
        tail.grown(second).await;
        let ((), ()) = tokio::join!(tail.grown(second + 1), async { tail.push(line("four")) });
        assert_eq!(tail.after(second + 1)[0].text, "four");
    }
}
