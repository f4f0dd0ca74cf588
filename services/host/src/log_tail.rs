//! The last lines of the process's log, for the console. Lines are numbered so that a reader can resume, and limited in
//! count and length.

use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::watch;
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
    lines: Mutex<VecDeque<LogLine>>,
    lines_max: usize,
    /// The number of the last line.
    last: watch::Sender<u64>,
}

impl LogTail {
    /// Keeps the last `lines_max` lines, one at least.
    pub fn new(lines_max: usize) -> Self {
        Self { lines: Mutex::default(), lines_max: lines_max.max(1), last: watch::Sender::new(0) }
    }

    /// Adds `line` under the next number, without any token's secret. Logs nothing itself: the log calls this.
    pub fn push(&self, mut line: LogLine) {
        line.text = access::redact_secrets(&line.text).into_owned();
        line.text.truncate(line.text.floor_char_boundary(LINE_BYTES_MAX));
        let mut lines = self.lines.lock();
        // No process sustains one line per microsecond, so the next process's numbers start above this one's.
        let number = (*self.last.borrow() + 1).max(1_000 * line.time_ms);
        if lines.len() == self.lines_max {
            lines.pop_front();
        }
        lines.push_back(LogLine { number, ..line });
        self.last.send_replace(number);
    }

    /// The retained lines after line `number`; all of them for 0.
    pub fn after(&self, number: u64) -> Vec<LogLine> {
        self.lines.lock().iter().filter(|line| line.number > number).cloned().collect()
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
