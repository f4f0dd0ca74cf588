//! Collects an attempt's log, counters and progress from its threads.

use crate::record::Counters;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of counters per task. Updates of further counters stay in the log, with a note.
const COUNTERS_MAX: usize = 200;

/// The longest name of a counter, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// The stderr prefixes with which Hadoop Streaming programs report counters and status.
const COUNTER: &str = "reporter:counter:";
const STATUS: &str = "reporter:status:";

type LogSink = dyn Fn(&[u8]) + Send + Sync;

/// The log sink, counters and progress of one attempt.
pub(crate) struct TaskReporter {
    log: Box<LogSink>,
    counters: Mutex<Counters>,
    done: AtomicU64,
    total: AtomicU64,
}

impl TaskReporter {
    /// Creates a reporter that passes the log's bytes to `say`.
    pub(crate) fn new(say: impl Fn(&[u8]) + Send + Sync + 'static) -> Self {
        let (counters, done, total) = (Mutex::default(), AtomicU64::new(0), AtomicU64::new(0));
        Self { log: Box::new(say), counters, done, total }
    }

    pub(crate) fn log(&self, line: &str) {
        (self.log)(format!("{line}\n").as_bytes());
    }

    /// Handles a line of a program's stderr, with its terminator, or a chunk of one.
    pub(crate) fn handle_stderr_line(&self, line: &[u8]) {
        // group,counter,amount: names may hold commas, the amount does not.
        if let Some(counted) = line.strip_prefix(COUNTER.as_bytes())
            && let Some((name, amount)) = String::from_utf8_lossy(counted).rsplit_once(',')
            && let Ok(amount) = amount.trim().parse()
        {
            let counters = self.counters.lock();
            let fits = counters.len() < COUNTERS_MAX || counters.contains_key(name);
            drop(counters);
            if fits && name.len() <= NAME_BYTES_MAX {
                return self.add_to_counter(name, amount);
            }
            let note = format!("not counted, the limit is {COUNTERS_MAX} names of {NAME_BYTES_MAX} bytes: ");
            (self.log)(note.as_bytes());
        }
        (self.log)(line.strip_prefix(STATUS.as_bytes()).unwrap_or(line));
    }

    /// The limits do not apply here: a program's counters must not displace the count of skipped lines.
    pub(crate) fn add_to_counter(&self, name: &str, amount: u64) {
        if amount > 0 {
            let mut counters = self.counters.lock();
            let counter = counters.entry(name.to_owned()).or_default();
            *counter = counter.saturating_add(amount);
        }
    }

    /// Restores the counters to an earlier snapshot.
    pub(crate) fn restore_counters(&self, counted: Counters) {
        *self.counters.lock() = counted;
    }

    /// A snapshot of the counters.
    pub(crate) fn counters(&self) -> Counters {
        self.counters.lock().clone()
    }

    /// Sets the total work, in bytes.
    pub(crate) fn set_total_bytes(&self, total: u64) {
        self.total.store(total, Ordering::Relaxed);
    }

    /// Sets the completed work, in bytes.
    pub(crate) fn set_done_bytes(&self, done: u64) {
        self.done.store(done, Ordering::Relaxed);
    }

    /// The completed fraction, from 0 to 1.
    pub(crate) fn progress(&self) -> f64 {
        let total = self.total.load(Ordering::Relaxed);
        if total == 0 { 0.0 } else { (self.done.load(Ordering::Relaxed) as f64 / total as f64).min(1.0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    /// Programs update counters as under Hadoop; their other stderr lines go to the log.
    #[test]
    fn programs_count() {
        let logged = Arc::new(Mutex::new(Vec::new()));
        let sink = logged.clone();
        let report =
            TaskReporter::new(move |line| sink.lock().push(String::from_utf8_lossy(line).into_owned()));
        for line in [
            "reporter:counter:words,long,2",
            "reporter:counter:words,long,3",
            "reporter:counter:a,b, c,1",
            "reporter:status:half",
            "reporter:counter:odd",
            "plain",
        ] {
            report.handle_stderr_line(line.as_bytes());
        }
        let counted = Counters::from([("words,long".to_owned(), 5), ("a,b, c".to_owned(), 1)]);
        assert_eq!(report.counters(), counted);
        assert_eq!(*logged.lock(), ["half", "reporter:counter:odd", "plain"]);
        (0..COUNTERS_MAX)
            .for_each(|number| report.handle_stderr_line(format!("{COUNTER}g,{number},1").as_bytes()));
        report.add_to_counter("own", 1);
        assert_eq!(report.counters().len(), COUNTERS_MAX + 1);
        assert!(logged.lock()[3].starts_with("not counted"));
    }
}
