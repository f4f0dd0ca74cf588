//! One client's deduplication session in one shard.
//!
//! Caches the outcome of each sequence number. Relies on callers to admit only numbers within [`WINDOW`] of the lowest open
//! one. It must never drop a reply that its client may still ask for.

use super::bounds::{SESSION_TTL_MS, WINDOW};
use super::outcome::WriteOutcome;
use bincode::config::{Configuration, standard};
use proto::Sequence;
use std::collections::VecDeque;

/// The encoding of cached replies in a session's record; part of the copy format.
const CONFIG: Configuration = standard();

/// The largest encoded reply: an offset within the window, a kind and three counters.
const ANSWER_BYTES_MAX: u64 = 3 + 1 + 3 * 9;

/// The cached replies from the lowest sequence number that the client still awaits.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientSession {
    /// Never goes back; no sequence below it is admitted or kept.
    lowest_open: Sequence,
    /// The replicated time of the last stamped write, in whole seconds, so that a busy session moves in the idle order only
    /// once a second.
    active_s: u64,
    /// Ascending by sequence, none below `lowest`, at most `WINDOW + 1`.
    answers: VecDeque<(Sequence, WriteOutcome)>,
    /// `None` until a receipt has a body, which is never in most sessions.
    bodies: Option<Box<ReceiptBodies>>,
}

/// The bodies of a session's [`WriteOutcome::Receipt`]s.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReceiptBodies {
    /// Ascending by sequence.
    entries: VecDeque<(Sequence, Box<[u8]>)>,
    /// The sum of their lengths.
    bytes: u64,
}

impl ReceiptBodies {
    fn binary_search(&self, sequence: Sequence) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&sequence, |(sequence, _)| *sequence)
    }

    fn set(&mut self, sequence: Sequence, body: &[u8]) {
        self.bytes += body.len() as u64;
        match self.binary_search(sequence) {
            Ok(at) => self.bytes -= std::mem::replace(&mut self.entries[at].1, body.into()).len() as u64,
            Err(at) => self.entries.insert(at, (sequence, body.into())),
        }
    }

    #[inline(never)]
    fn remove_below(&mut self, lowest: Sequence) {
        let (Ok(count) | Err(count)) = self.binary_search(lowest);
        self.bytes -= self.entries.drain(..count).map(|(_, body)| body.len() as u64).sum::<u64>();
        if self.entries.len() * 8 < self.entries.capacity() {
            self.entries.shrink_to(self.entries.len() * 2 + 4);
        }
    }
}

impl ClientSession {
    /// An empty session with capacity for one reply, which is all that most sessions need.
    pub(super) fn new(active_s: u64, lowest: Sequence) -> Self {
        Self { lowest_open: lowest, active_s, answers: VecDeque::with_capacity(1), bodies: None }
    }

    pub(super) fn lowest_open_sequence(&self) -> Sequence {
        self.lowest_open
    }

    pub(super) fn last_active_s(&self) -> u64 {
        self.active_s
    }

    pub(super) fn cached_reply_count(&self) -> u64 {
        self.answers.len() as u64
    }

    /// An upper bound on the output of [`encode_cached_replies`](Self::encode_cached_replies), in bytes.
    pub(super) fn encoded_replies_bytes_max(&self) -> u64 {
        ANSWER_BYTES_MAX * self.cached_reply_count() + self.receipt_bytes()
    }

    /// The size of its receipts' bodies.
    pub(super) fn receipt_bytes(&self) -> u64 {
        self.bodies.as_ref().map_or(0, |bodies| bodies.bytes)
    }

    /// Empty if `sequence` has no receipt, or its body was not kept.
    pub(super) fn receipt_body(&self, sequence: Sequence) -> &[u8] {
        let Some(bodies) = &self.bodies else { return &[] };
        bodies.binary_search(sequence).map(|at| &*bodies.entries[at].1).unwrap_or_default()
    }

    /// Sets or removes the outcome of `sequence`, unless the client has acknowledged it. Only a receipt has a `body`.
    pub(super) fn replace_outcome(&mut self, sequence: Sequence, outcome: Option<WriteOutcome>, body: &[u8]) {
        if sequence < self.lowest_open {
            return;
        }
        if let Ok(at) = self.binary_search_sequence(sequence) {
            self.answers.remove(at);
        }
        if let Some(outcome) = outcome {
            self.cache_outcome(sequence, outcome);
        }
        self.set_receipt_body(sequence, body);
    }

    fn set_receipt_body(&mut self, sequence: Sequence, body: &[u8]) {
        if body != self.receipt_body(sequence) {
            self.bodies.get_or_insert_default().set(sequence, body);
        }
    }

    /// Records that the client wrote at `active_s` and awaits nothing below `lowest_open`. Returns whether anything changed.
    pub(super) fn record_activity(&mut self, active_s: u64, lowest_open: Sequence) -> bool {
        let changed = active_s > self.active_s || lowest_open > self.lowest_open;
        self.active_s = self.active_s.max(active_s);
        self.lowest_open = self.lowest_open.max(lowest_open);
        while self.answers.front().is_some_and(|(sequence, _)| *sequence < self.lowest_open) {
            self.answers.pop_front();
        }
        if let Some(bodies) = &mut self.bodies {
            bodies.remove_below(self.lowest_open);
        }
        // A burst must not hold its memory for as long as the session lives.
        if self.answers.capacity() >= 32 && self.answers.len() * 4 <= self.answers.capacity() {
            self.answers.shrink_to(self.answers.len() * 2);
        }
        changed
    }

    /// The cached outcome of `sequence`, if any.
    pub(super) fn cached_outcome(&self, sequence: Sequence) -> Option<WriteOutcome> {
        Some(self.answers[self.binary_search_sequence(sequence).ok()?].1)
    }

    /// Caches the outcome of a sequence number that has none.
    pub(super) fn cache_outcome(&mut self, sequence: Sequence, outcome: WriteOutcome) {
        assert!(
            sequence >= self.lowest_open,
            "a sequence below the lowest open one was carried out: {sequence}"
        );
        match self.binary_search_sequence(sequence) {
            Ok(_) => panic!("a sequence was carried out twice: {sequence}"),
            Err(at) => self.answers.insert(at, (sequence, outcome)),
        }
    }

    /// The index of `sequence`, or its insertion point. Most arrive in order.
    fn binary_search_sequence(&self, sequence: Sequence) -> Result<usize, usize> {
        match self.answers.back() {
            Some((last, _)) if *last >= sequence => {
                self.answers.binary_search_by_key(&sequence, |(sequence, _)| *sequence)
            }
            _ => Err(self.answers.len()),
        }
    }

    /// Whether every build can decode all its cached replies.
    pub(super) fn has_only_plain_writes(&self) -> bool {
        self.answers.iter().all(|(_, outcome)| outcome.is_plain_write())
    }

    /// Encodes the cached replies, each as its offset from the lowest open sequence and its outcome. A receipt's body follows it.
    pub(super) fn encode_cached_replies(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(16 * self.answers.len());
        for (sequence, outcome) in &self.answers {
            let distance = sequence.0 - self.lowest_open.0;
            bincode::encode_into_std_write((distance, outcome), &mut bytes, CONFIG)
                .expect("writing to memory does not fail");
            if let WriteOutcome::Receipt { .. } = outcome {
                bincode::encode_into_std_write(self.receipt_body(*sequence), &mut bytes, CONFIG)
                    .expect("writing to memory does not fail");
            }
        }
        bytes
    }

    /// Rebuilds a session from the output of [`encode_cached_replies`](Self::encode_cached_replies) and the two accessors.
    pub(super) fn decode(lowest: Sequence, active_s: u64, mut answers: &[u8]) -> Result<Self, String> {
        if lowest < Sequence(1) || active_s > u64::MAX / 1000 {
            return Err(format!("session with lowest open sequence {lowest}, active at {active_s} s"));
        }
        let mut session = Self { lowest_open: lowest, active_s, answers: VecDeque::new(), bodies: None };
        while !answers.is_empty() {
            let ((distance, outcome), used): ((u64, WriteOutcome), usize) =
                bincode::decode_from_slice(answers, CONFIG).map_err(|error| error.to_string())?;
            answers = &answers[used..];
            let sequence = lowest.0.checked_add(distance).ok_or("sequence overflows")?;
            let last = session.answers.back().map(|(Sequence(sequence), _)| *sequence);
            if distance > WINDOW || last.is_some_and(|last| last >= sequence) {
                return Err(format!("answer to sequence {sequence} out of order or of the window"));
            }
            session.answers.push_back((Sequence(sequence), outcome));
            if let WriteOutcome::Receipt { .. } = outcome {
                let (body, used) = proto::decode_part::<&[u8]>(answers).map_err(|error| error.to_string())?;
                session.set_receipt_body(Sequence(sequence), body);
                answers = &answers[used..];
            }
        }
        Ok(session)
    }
}

/// The first instant at which a session last active at any time in second `active_s` has been idle for longer than
/// `idle_ms`.
fn idle_deadline_ms(active_s: u64, idle_ms: u64) -> u64 {
    active_s.saturating_add(1).saturating_mul(1000).saturating_add(idle_ms)
}

/// Whether a session last active in second `active_s` is certainly idle for longer than `idle_ms`.
pub(super) fn is_idle(active_s: u64, time_ms: u64, idle_ms: u64) -> bool {
    time_ms >= idle_deadline_ms(active_s, idle_ms)
}

/// Whether a session last active in second `active_s` has expired.
pub(super) fn is_expired(active_s: u64, time_ms: u64) -> bool {
    is_idle(active_s, time_ms, SESSION_TTL_MS)
}

/// Converts a session's last-active second from a clock at `there_ms` to one at `here_ms`, preserving its idle time. Assumes
/// activity at the end of that second, so that the session never expires early.
pub(super) fn rebase_active_s(active_s: u64, there_ms: u64, here_ms: u64) -> u64 {
    let active_ms = active_s.saturating_mul(1000).saturating_add(999).min(there_ms);
    here_ms.saturating_sub(there_ms - active_ms) / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A moved session keeps its idle time to the second, and never gains any.
    #[test]
    fn idleness_travels() {
        assert_eq!(rebase_active_s(10, 10_500, 99_700), 99);
        assert_eq!(rebase_active_s(10, 12_000, 20_900), 19, "idle for 1,001 ms at least");
        assert_eq!(rebase_active_s(10, 11_998, 20_000), 19);
        assert_eq!(rebase_active_s(5, 3_605_999, 7_000_000), 3_400);
        assert_eq!(rebase_active_s(1, 1_000_000, 5), 0, "before the clock here began");
        assert_eq!(rebase_active_s(7, 3_000, 3_000), 3, "active later than now is active now");
        assert_eq!(rebase_active_s(u64::MAX, u64::MAX, 1_000), 1);
        for (there_ms, here_ms) in [(50_000, 50_000), (50_123, 99_876), (99_876, 60_123)] {
            for active_ms in [there_ms - 40_000, there_ms - 1_234, there_ms] {
                let at_most = (here_ms - (there_ms - active_ms)) / 1000;
                let rebased = rebase_active_s(active_ms / 1000, there_ms, here_ms);
                assert!((at_most..=at_most + 1).contains(&rebased), "{rebased}, not {at_most}");
            }
        }
    }
}
