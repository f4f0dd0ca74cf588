//! The way to stderr. A command writes directly, so that its log stays in order with its output. A node queues its log, its
//! panics and its last error, so that a stalled reader keeps it neither from serving nor from ending.

use super::queue::StderrQueue;
use service_cli::{Failure, escape, terminal};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long a process that ends waits for its last lines. The final quarter is for the very last.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A panic may abort the process, but more often its thread goes on to serve.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

static QUEUE: OnceLock<Arc<StderrQueue>> = OnceLock::new();

/// Takes one whole event per write.
pub(super) struct StderrWriter;

impl Write for StderrWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            Some(queue) => queue.push(event),
            None => io::stderr().write_all(event)?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// From here on, nothing waits for stderr. Call [`flush_stderr_queue`] before the process ends or is replaced.
pub(crate) fn start_stderr_queue() -> Result<(), Failure> {
    let started = StderrQueue::start(Box::new(io::stderr()), describe_gap)
        .map_err(|error| Failure::Failed(format!("cannot start the log: {error}")))?;
    let queue = QUEUE.get_or_init(|| started);
    std::panic::set_hook(Box::new(move |panic| {
        queue.push(describe_panic(panic).as_bytes());
        queue.flush(PANIC_FLUSH_TIMEOUT);
    }));
    Ok(())
}

/// Prints why the process ends, after all that it has logged.
pub(crate) fn print_failure(failure: &Failure) {
    let text = format!("flotilla: {failure}\n");
    match QUEUE.get() {
        Some(queue) => queue.push(escape::escape_multiline(&text).as_bytes()),
        None => terminal::print_stderr(&text),
    }
}

/// Waits a bounded time until the queued lines are written.
pub(crate) fn flush_stderr_queue() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(EXIT_FLUSH_TIMEOUT * 3 / 4);
        queue.skip_to_last_line();
        queue.flush(EXIT_FLUSH_TIMEOUT / 4);
    }
}

/// How many of this process's lines stderr has not taken.
pub(crate) fn lost_stderr_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.lost_lines_total())
}

/// Not an event, because that would queue behind the lines after the gap, or be dropped itself.
fn describe_gap(lines: u64) -> String {
    format!("flotilla: {lines} log lines were dropped, because stderr did not take them\n")
}

fn describe_panic(panic: &PanicHookInfo<'_>) -> String {
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let frames =
        if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
    format!("thread '{}' {panic}\n{frames}", thread.name().unwrap_or("<unnamed>"))
}
