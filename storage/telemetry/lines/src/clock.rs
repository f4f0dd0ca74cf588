//! The time of a line, and the times that a block or segment covers.
//!
//! A line is **dated** if its sender stated a time that can be right: not before the year 2000, where an unset clock begins, and at
//! most ten minutes after the line's arrival. Any other line has the time of its arrival. The rule depends only on what is stored
//! with the line, so every node gives it the same time, before and after a seal. Stored spans depend on it: a change needs a new format.

use bincode::{Decode, Encode};
use std::ops::Range;

pub(crate) const MILLISECOND_NS: i64 = 1_000_000;
pub(crate) const SECOND_NS: i64 = 1_000 * MILLISECOND_NS;

/// 2000-01-01T00:00:00Z.
pub(crate) const SENT_NS_MIN: i64 = 946_684_800_000 * MILLISECOND_NS;

/// How far a sender's clock may be ahead.
pub(crate) const AHEAD_MS_MAX: u64 = 10 * 60_000;

/// Enough for the present, a backlog, and a few senders whose clocks are wrong.
const SPANS_MAX: usize = 6;

/// Times that are closer share a span. Far less than a block covers, so that a clock that is seconds off gets its own span.
const GAP_NS_MIN: i64 = MILLISECOND_NS;

/// Which time of a line a query means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LineClock {
    Arrival,
    /// The sender's time if the line is dated, and otherwise its arrival.
    Sender,
    /// As `Sender`, but lines that arrived together or name the same whole second are spread over a millisecond. For clients that
    /// page by time alone.
    Distinct,
}

/// The nanoseconds of a Unix time, up to the year 2262.
pub(crate) fn to_ns(time_ms: u64) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX).saturating_mul(MILLISECOND_NS)
}

pub(crate) fn to_ms(time_ns: i64) -> u64 {
    (time_ns / MILLISECOND_NS).try_into().unwrap_or(0)
}

/// A few intervals that contain the times of some lines. With only one, a single sender whose clock is a day behind would make
/// every block a candidate for every search of that day.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct TimeSpans(
    /// The first and last nanosecond of each. Sorted, and apart from each other.
    Vec<(i64, i64)>,
);

impl TimeSpans {
    /// The times of lines that are not dated.
    pub(crate) fn of_arrivals(oldest_ms: u64, newest_ms: u64) -> Self {
        Self(vec![(to_ns(oldest_ms), to_ns(newest_ms).saturating_add(MILLISECOND_NS - 1))])
    }

    pub(crate) fn add(&mut self, (first_ns, last_ns): (i64, i64)) {
        let spans = &mut self.0;
        let index = spans.iter().take_while(|span| span.1.saturating_add(GAP_NS_MIN) < first_ns).count();
        match spans.get_mut(index).filter(|span| span.0.saturating_sub(GAP_NS_MIN) <= last_ns) {
            Some(span) => *span = (span.0.min(first_ns), span.1.max(last_ns)),
            None => spans.insert(index, (first_ns, last_ns)),
        }
        while spans.get(index + 1).is_some_and(|next| next.0 <= spans[index].1) {
            spans[index].1 = spans[index].1.max(spans.remove(index + 1).1);
        }
        if spans.len() > SPANS_MAX {
            let gap_before = |index: &usize| spans[*index].0.saturating_sub(spans[index - 1].1);
            let closest = (1..spans.len()).min_by_key(gap_before).expect("there are several spans");
            spans[closest - 1].1 = spans.remove(closest).1;
        }
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|span| self.add(*span));
    }

    /// The parts of the spans that lie in `range_ns`.
    pub(crate) fn within(&self, range_ns: &Range<i64>) -> impl Iterator<Item = (i64, i64)> {
        let (start_ns, last_ns) = (range_ns.start, range_ns.end.saturating_sub(1));
        let parts = self.0.iter().map(move |span| (span.0.max(start_ns), span.1.min(last_ns)));
        parts.filter(|(first_ns, last_ns)| first_ns <= last_ns)
    }

    /// The oldest and the newest millisecond.
    pub(crate) fn bounds_ms(&self) -> Option<(u64, u64)> {
        Some((to_ms(self.0.first()?.0), to_ms(self.0.last()?.1)))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.0[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    /// Whatever is added stays covered, by few spans in order.
    #[test]
    fn spans_cover_what_was_added() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..500 {
            let (mut spans, mut added) = (TimeSpans::default(), Vec::new());
            for _ in 0..20 {
                let first_ns = random.random_range(0..60 * GAP_NS_MIN);
                let length_ns = random.random_range(0..9 * GAP_NS_MIN) * i64::from(random.random_bool(0.2));
                added.push((first_ns, first_ns + length_ns));
                spans.add((first_ns, first_ns + length_ns));
                assert!(spans.0.len() <= SPANS_MAX && spans.0.is_sorted_by(|a, b| a.1 < b.0));
                assert!(added.iter().all(|it| spans.within(&(it.0..it.1 + 1)).eq([*it])));
            }
        }
    }

    #[test]
    fn a_wrong_clock_does_not_cover_the_time_between() {
        for skew_ns in [2 * SECOND_NS, 50 * SECOND_NS, 86_400 * SECOND_NS] {
            let mut spans = TimeSpans::default();
            for time_ns in (0..100).map(|step| step * SECOND_NS / 100).flat_map(|it| [it, skew_ns + it]) {
                spans.add((time_ns, time_ns));
            }
            assert_eq!(spans.within(&(SECOND_NS..skew_ns)).count(), 0);
        }
    }
}
