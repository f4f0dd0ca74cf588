use super::*;
use crate::log_buffer::AttemptLogBuffer;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

/// A log buffer, and the chunks that a cluster holds of it.
struct StoredLog {
    journal: AttemptLogBuffer,
    value_bytes_max: usize,
    pieces: BTreeMap<u64, Bytes>,
}

impl StoredLog {
    fn new(value_bytes_max: usize) -> Self {
        Self { journal: AttemptLogBuffer::new(value_bytes_max), value_bytes_max, pieces: BTreeMap::new() }
    }

    /// Applies the first write of the outbox, and confirms it unless the reply is lost. Returns whether there was one.
    fn apply(&mut self, is_reply_lost: bool) -> bool {
        let Some(write) = self.journal.outbox().front().cloned() else { return false };
        assert!(write.puts.iter().map(|(_, value)| value.len()).sum::<usize>() <= self.value_bytes_max);
        self.pieces.extend(write.puts);
        self.pieces.retain(|first_entry, _| !write.deletes.contains(first_entry));
        if !is_reply_lost {
            self.journal.confirm_write();
        }
        true
    }

    fn checkpoint(&mut self) {
        self.journal.flush_to_outbox();
        while self.apply(false) {}
    }

    fn close(&mut self) {
        self.journal.close();
        while self.apply(false) {}
    }

    fn fetch(&self, from: OutputPosition) -> Vec<(u64, Bytes)> {
        self.pieces.range(from.piece..).map(|(first_entry, value)| (*first_entry, value.clone())).collect()
    }

    fn read(&self, from: OutputPosition, attempt: AttemptOutputState) -> AttemptOutput {
        AttemptOutput::decode_chunks(&self.fetch(from), from, attempt)
    }

    fn lines(&self, after: u64, attempt: AttemptOutputState) -> Vec<(u64, String)> {
        let lines = decode_lines(&self.fetch(OutputPosition::default()), after, attempt);
        lines.into_iter().map(|line| (line.number, line.text)).collect()
    }
}

/// Any bytes on either stream come back exactly, to a reader that follows and to one that reads at the end, however the program's
/// writes are cut and whichever replies are lost. Arbitrary bytes in a piece do not panic a reader.
#[test]
fn any_bytes_come_back() {
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut log = StoredLog::new([400, 4_000, 1 << 20][random.random_range(0..3)]);
        let (mut written, mut followed) = ([Vec::new(), Vec::new()], AttemptOutput::default());
        let follow = |log: &StoredLog, followed: &mut AttemptOutput| {
            let output = log.read(followed.next, AttemptOutputState::Active);
            assert_eq!(output.truncation_notices(), [""; 0], "seed {seed}");
            followed.chunks.extend(output.chunks);
            followed.next = output.next;
        };
        for at_ms in 0..40 {
            let stream = if random.random() { OutputStream::Stdout } else { OutputStream::Stderr };
            let alphabet = b"\n\n\r ;ec12\0\xff\xc3";
            let bytes: Vec<u8> = match random.random_range(0..30) {
                0 => vec![b'x'; 20_000],
                length => (0..length).map(|_| alphabet[random.random_range(0..alphabet.len())]).collect(),
            };
            log.journal.write(at_ms / 3, stream, &bytes);
            written[stream as usize].extend_from_slice(&bytes);
            match random.random_range(0..4) {
                0 => log.journal.flush_to_outbox(),
                1 => _ = log.apply(random.random()),
                2 => follow(&log, &mut followed),
                _ => {}
            }
            let garbage = [(random.random(), Bytes::from(bytes))];
            AttemptOutput::decode_chunks(&garbage, followed.next, AttemptOutputState::Ended);
            decode_lines(&garbage, 0, AttemptOutputState::Ended);
        }
        log.close();
        follow(&log, &mut followed);
        for output in [followed, log.read(OutputPosition::default(), AttemptOutputState::Ended)] {
            let read = [OutputStream::Stdout, OutputStream::Stderr].map(|stream| output.bytes(Some(stream)));
            assert!(read == written && output.truncation_notices().is_empty(), "seed {seed}");
        }
    }
}

/// Output of exactly the limit is complete even if it is printed at once. Beyond the limit the newest bytes stay, old pieces are deleted,
/// and every missing byte is reported.
#[test]
fn truncation_is_counted() {
    let line = [&[b'x'; 127][..], b"\n"].concat();
    let limit = line.repeat(usize::try_from(OUTPUT_BYTES_MAX).unwrap() / line.len());
    let mut log = StoredLog::new(1 << 20);
    log.journal.write(1, OutputStream::Stdout, &limit);
    log.checkpoint();
    let first = log.read(OutputPosition::default(), AttemptOutputState::Active);
    assert!(first.bytes(None) == limit && first.truncation_notices().is_empty());

    log.journal.write(2, OutputStream::Stdout, &[&limit[..], &limit, b"end"].concat());
    log.close();
    let total = 3 * OUTPUT_BYTES_MAX + 3;
    for (from, offset) in [(OutputPosition::default(), 0), (first.next, OUTPUT_BYTES_MAX)] {
        let output = log.read(from, AttemptOutputState::Ended);
        let kept = output.bytes(None).len() as u64;
        assert!((OUTPUT_BYTES_MAX..OUTPUT_BYTES_MAX * 5 / 4).contains(&kept), "{kept}");
        assert_eq!(output.truncations, [MissingOutputPart::Bytes { offset, count: total - kept - offset }]);
    }
    assert_eq!(log.lines(0, AttemptOutputState::Ended).pop(), Some((total / 128 + 1, "end".to_owned())));
}

/// A line is one line however long it is and whatever the other stream prints meanwhile. An unfinished line reaches readers of bytes
/// while the attempt runs, and readers learn when the worker did not store the end.
#[test]
fn unfinished_lines() {
    let (mut log, long) = (StoredLog::new(1 << 20), "ü".repeat(20_000));
    log.journal.write(1, OutputStream::Stdout, long.as_bytes());
    log.journal.write(1, OutputStream::Stderr, b"warning\r\n");
    log.journal.write(2, OutputStream::Stdout, b"\nworking...");
    log.checkpoint();
    log.checkpoint();
    let running = log.read(OutputPosition::default(), AttemptOutputState::Active);
    assert!(running.bytes(None).ends_with(b"working...") && !running.is_end_missing);
    assert_eq!(log.lines(0, AttemptOutputState::Active), [(1, "warning".to_owned()), (2, long)]);
    assert_eq!(log.lines(2, AttemptOutputState::Ended), [(3, "working...".to_owned())]);
    assert!(log.read(running.next, AttemptOutputState::Ended).is_end_missing);
    log.close();
    assert!(!log.read(running.next, AttemptOutputState::Lost).is_end_missing);
}

/// Logs of version 1 stay readable, also while their writer extends its last piece, and their gaps are reported in lines.
#[test]
fn version_1_is_readable() {
    let mut log = StoredLog::new(1 << 20);
    log.pieces.insert(4, Bytes::from_static(b"7 four\n"));
    let first = log.read(OutputPosition::default(), AttemptOutputState::Ended);
    assert_eq!(first.bytes(Some(OutputStream::Stdout)), b"four\n");
    assert_eq!(first.truncations, [MissingOutputPart::Lines { offset: 0, count: 3 }]);
    assert!(!first.is_end_missing);
    log.pieces.insert(4, Bytes::from_static(b"7 four\n8 five e\n"));
    log.pieces.insert(5, Bytes::from_static(b"8 five e\n9 \n"));
    let second = log.read(first.next, AttemptOutputState::Ended);
    assert!(second.bytes(None) == b"five e\n\n" && second.truncation_notices().is_empty());
    assert_eq!(log.lines(4, AttemptOutputState::Ended), [(5, "five e".to_owned()), (6, String::new())]);
}
