//! A bounded queue between those who log and a destination that may block for ever, such as a pipe that nobody reads.
//!
//! `tracing-appender` bounds lines but not bytes, leaves no mark where it dropped some, and cannot flush before an `exec`.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, thread};

/// A line that finds so many bytes waiting displaces the oldest: the last lines say why a process ends.
const WAITING_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct StderrQueue {
    backlog: Mutex<StderrBacklog>,
    changed: Condvar,
    lost_lines_total: AtomicU64,
}

#[derive(Default)]
struct StderrBacklog {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// They came before all of `lines`.
    dropped_lines: u64,
    is_writing: bool,
}

impl StderrQueue {
    /// Starts a thread that writes to `destination` until the process ends. It writes `describe_gap` in place of lost lines.
    pub(super) fn start(
        destination: Box<dyn Write + Send>,
        describe_gap: fn(u64) -> String,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let drained = queue.clone();
        thread::Builder::new()
            .name("stderr".to_owned())
            .spawn(move || drained.drain(destination, describe_gap))?;
        Ok(queue)
    }

    /// Never waits for the destination.
    pub(super) fn push(&self, line: &[u8]) {
        let mut backlog = self.lock();
        while backlog.bytes >= WAITING_BYTES_MAX {
            self.drop_oldest(&mut backlog);
        }
        backlog.bytes += line.len();
        backlog.lines.push_back(line.to_vec());
        self.changed.notify_all();
    }

    /// How many lines were dropped, or could not be written.
    pub(super) fn lost_lines_total(&self) -> u64 {
        self.lost_lines_total.load(Ordering::Relaxed)
    }

    /// Waits until no line is left, or for `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        let waited =
            self.changed.wait_timeout_while(self.lock(), timeout, |it| it.is_writing || !it.lines.is_empty());
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// Drops all waiting lines but the last, which a slow destination would not reach before the process ends.
    pub(super) fn skip_to_last_line(&self) {
        let mut backlog = self.lock();
        while backlog.lines.len() > 1 {
            self.drop_oldest(&mut backlog);
        }
    }

    fn drop_oldest(&self, backlog: &mut StderrBacklog) {
        backlog.pop_line();
        backlog.dropped_lines += 1;
        self.lost_lines_total.fetch_add(1, Ordering::Relaxed);
    }

    fn drain(&self, mut destination: Box<dyn Write + Send>, describe_gap: fn(u64) -> String) {
        let mut lost_lines = 0;
        loop {
            let (dropped_lines, line) = self.take_line();
            lost_lines += dropped_lines;
            if lost_lines > 0 && destination.write_all(describe_gap(lost_lines).as_bytes()).is_ok() {
                lost_lines = 0;
            }
            // One write each, so that lines stay whole in a pipe that other processes share.
            if destination.write_all(&line).is_err() {
                lost_lines += 1;
                self.lost_lines_total.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Waits for a line, and also returns how many were dropped before it.
    fn take_line(&self) -> (u64, Vec<u8>) {
        let mut backlog = self.lock();
        backlog.is_writing = false;
        self.changed.notify_all();
        let mut backlog = self
            .changed
            .wait_while(backlog, |it| it.lines.is_empty())
            .unwrap_or_else(PoisonError::into_inner);
        backlog.is_writing = true;
        (mem::take(&mut backlog.dropped_lines), backlog.pop_line())
    }

    fn lock(&self) -> MutexGuard<'_, StderrBacklog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StderrBacklog {
    fn pop_line(&mut self) -> Vec<u8> {
        let line = self.lines.pop_front().unwrap_or_default();
        self.bytes -= line.len();
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    const LINE_BYTES: usize = 1_000;

    /// Neither logging nor flushing hangs on a full pipe. Afterwards each line is there in order, or counted at its place.
    #[test]
    fn a_blocked_destination_loses_only_counted_lines() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = StderrQueue::start(Box::new(writer), |lines| format!("lost {lines}\n")).unwrap();
        let logged = 5 * WAITING_BYTES_MAX / LINE_BYTES;
        (0..logged).for_each(|number| queue.push(format!("{number:0LINE_BYTES$}\n").as_bytes()));
        queue.flush(Duration::from_millis(1));

        let (mut lines, mut written, mut lost) = (BufReader::new(reader).lines().map(Result::unwrap), 0, 0);
        while written + lost < logged {
            let line = lines.next().unwrap();
            if let Some(count) = line.strip_prefix("lost ") {
                lost += count.parse::<usize>().unwrap();
            } else {
                assert_eq!(line.parse(), Ok(written + lost));
                written += 1;
            }
        }
        assert_eq!((written + lost, queue.lost_lines_total()), (logged, lost as u64));
        assert!(lost > 0 && written >= WAITING_BYTES_MAX / LINE_BYTES, "{written} written, {lost} lost");
        queue.push(b"later\n");
        assert_eq!(lines.next().unwrap(), "later");
    }

    /// A full queue keeps the last error, which can pass all that waits.
    #[test]
    fn the_last_line_survives_a_full_queue() {
        let queue = StderrQueue::default();
        (0..5).for_each(|_| queue.push(&vec![0; WAITING_BYTES_MAX / 2]));
        queue.push(b"error");
        assert_eq!(queue.lost_lines_total(), 4);
        queue.skip_to_last_line();
        assert_eq!(queue.take_line(), (5, b"error".to_vec()));
    }

    /// A process that ends loses no line that its destination takes.
    #[test]
    fn a_flush_waits_for_all_lines() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let queue = StderrQueue::start(Box::new(file.reopen().unwrap()), |lines| lines.to_string()).unwrap();
        (0..1_000).for_each(|_| queue.push(b"line\n"));
        queue.flush(Duration::from_secs(600));
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "line\n".repeat(1_000));
    }
}
