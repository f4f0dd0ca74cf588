//! The lines of one request. A line that is too long is left out and does not keep the others from being stored, because most
//! senders discard a request that fails with a 4xx status.

use axum::http::StatusCode;
use proto::Error;
use service_host::{Problem, Reservation};
use service_lines::{LineBatch, LineTooLong, NewLine};

/// Bounds the work for a request whose lines are tiny, or each repeat long labels.
const EXPANDED_BYTES_MAX: usize = 64 << 20;
const LINE_OVERHEAD_BYTES: usize = 64;

/// A reservation grows by at least this much, so that not every line takes the lock of the budget.
const GROWTH_BYTES_MIN: usize = 64 << 10;

/// Receives the lines that a request's parser finds, and accounts for the parser's memory.
pub(crate) trait LineSink {
    /// # Errors
    /// If the whole request must be refused.
    fn push(&mut self, line: &NewLine<'_>) -> Result<(), Problem>;

    /// Asks for memory before it is allocated.
    fn reserve(&mut self, bytes: usize) -> Result<(), Problem>;

    /// Reports that reserved memory has been freed.
    fn release(&mut self, bytes: usize);
}

pub(crate) struct PushedLines {
    pub(crate) batch: LineBatch,
    pub(crate) too_long_count: u64,
    /// The first such line's `program@host`, and its length.
    pub(crate) first_too_long: Option<(String, LineTooLong)>,
    /// Covers the batch and `parser_bytes`.
    pub(crate) memory: Reservation,
    parser_bytes: usize,
    expanded_bytes: usize,
}

impl PushedLines {
    /// The body occupies `body_bytes` of `memory`.
    pub(crate) fn new(memory: Reservation, body_bytes: usize) -> Self {
        let batch = LineBatch::new();
        Self {
            batch,
            too_long_count: 0,
            first_too_long: None,
            memory,
            parser_bytes: body_bytes,
            expanded_bytes: 0,
        }
    }

    fn grow_to_fit(&mut self) -> Result<(), Problem> {
        match (self.parser_bytes + self.batch.memory_bytes()).saturating_sub(self.memory.units()) {
            0 => Ok(()),
            missing => Ok(self.memory.try_grow(missing.max(GROWTH_BYTES_MIN)).map_err(Error::from)?),
        }
    }
}

impl LineSink for PushedLines {
    fn push(&mut self, line: &NewLine<'_>) -> Result<(), Problem> {
        self.expanded_bytes +=
            LINE_OVERHEAD_BYTES + line.raw.len() + line.labels.len() + line.host.len() + line.program.len();
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            let detail =
                format!("the lines with their labels exceed {EXPANDED_BYTES_MAX} bytes; send fewer at once");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
        }
        if let Err(error) = self.batch.push(line) {
            self.too_long_count += 1;
            self.first_too_long
                .get_or_insert_with(|| (format!("{:.100}@{:.100}", line.program, line.host), error));
        }
        self.grow_to_fit()
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Problem> {
        self.parser_bytes += bytes;
        self.grow_to_fit()
    }

    fn release(&mut self, bytes: usize) {
        self.parser_bytes = self.parser_bytes.saturating_sub(bytes);
    }
}

/// Describes each line, for the tests of parsers.
#[cfg(test)]
impl LineSink for Vec<String> {
    fn push(&mut self, line: &NewLine<'_>) -> Result<(), Problem> {
        let NewLine { host, program, severity, labels, .. } = line;
        let message = String::from_utf8_lossy(&line.raw[line.message.clone()]);
        let sent = line.sent_ns.map(|sent_ns| format!(" at {sent_ns}")).unwrap_or_default();
        let numbered = if line.is_numbered { " numbered" } else { "" };
        Vec::push(self, format!("{program}@{host} {severity} [{labels}]{sent}{numbered}: {message}"));
        Ok(())
    }

    fn reserve(&mut self, _: usize) -> Result<(), Problem> {
        Ok(())
    }

    fn release(&mut self, _: usize) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_host::{MemoryClass, RequestMemory};

    fn lines_in(memory: &RequestMemory) -> PushedLines {
        PushedLines::new(memory.account("test", MemoryClass::Write).empty(), 0)
    }

    /// Lines get 429 while others hold the memory, and 413 if they can never fit.
    #[test]
    fn lines_stay_within_the_budget() {
        let memory = RequestMemory::with_capacity(4 << 20);
        let line = NewLine { raw: &[b'x'; 10_000], ..NewLine::default() };
        let mut requests = [lines_in(&memory), lines_in(&memory)];
        let statuses = requests
            .each_mut()
            .map(|lines| Some((0..1_000).find_map(|_| lines.push(&line).err())?.status.as_u16()));
        assert_eq!(statuses, [Some(413), Some(429)]);
    }

    /// A small body cannot fill the memory by repeating its labels in every line.
    #[test]
    fn repeated_labels_are_bounded() {
        let (labels, mut lines) = ("x".repeat(60_000), lines_in(&RequestMemory::default()));
        let line = NewLine { labels: &labels, ..NewLine::default() };
        let refusal = (0..2_000).find_map(|_| lines.push(&line).err());
        assert_eq!(refusal.map(|problem| problem.status), Some(StatusCode::PAYLOAD_TOO_LARGE));
    }
}
