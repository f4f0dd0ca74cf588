//! Converts between clients' times and the stored deadlines, which are in cluster time.
//!
//! A reading of the cluster clock is an interval. Deadlines count from its upper bound and are judged by its lower bound, so
//! no key expires early.

use client::ClusterTime;
use std::time::Duration;

/// A deadline that has always passed. 0 means no deadline.
const PAST: u64 = 1;

/// By how much a writer's upper bound may still be ahead of the cluster time when it replies, in ms. Readers subtract this from
/// the remaining time, so that no node reports a longer TTL than was set.
const UNCERTAINTY_MS: u64 = 10;

/// The longest that a reply waits for a wider uncertainty to pass, in ms.
const COMMIT_WAIT_MS_MAX: u64 = 100;

/// The deadline `ms` from now, or at that Unix time unless `is_span`; `None` where it is out of range.
pub(crate) fn deadline_from_client_time(time: ClusterTime, ms: i64, is_span: bool) -> Option<u64> {
    match u64::try_from(ms) {
        Ok(0) | Err(_) => Some(PAST),
        Ok(ms) if is_span => time.latest_ms().checked_add(ms).filter(|until| i64::try_from(*until).is_ok()),
        Ok(ms) => Some(time.to_cluster_ms(ms).max(PAST)),
    }
}

/// The TTL of a key that has not expired, in ms.
pub(crate) fn remaining_ms(time: ClusterTime, until: u64) -> u64 {
    until.saturating_sub(time.latest_ms() + UNCERTAINTY_MS).max(1)
}

/// How long after reading `time` a write with a deadline may be acknowledged. Zero unless the reading is unusually wide.
pub(crate) fn commit_wait_duration(time: ClusterTime) -> Duration {
    let excess_ms = (time.latest_ms() - time.earliest_ms()).saturating_sub(UNCERTAINTY_MS);
    Duration::from_millis(excess_ms.min(COMMIT_WAIT_MS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::call_from_script;
    use crate::read_cache::ReadCache;
    use crate::reply::Reply;
    use crate::view::TxnView;
    use bytes::Bytes;

    const NOW_MS: u64 = 1_000_000;

    /// Executes commands one after the other on an empty database, each at its own time; the last reply.
    fn execute(commands: &[(ClusterTime, &str)]) -> Reply {
        let mut known = ReadCache::default();
        known.insert_key((0, crate::key_layout::encode_head_key(b"k")), None);
        let mut view = TxnView::new(&known, ClusterTime::from_exact_ms(0));
        let replies = commands.iter().map(|(time, line)| {
            view.set_time(*time);
            let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            call_from_script(&mut view, &words).unwrap()
        });
        replies.collect::<Vec<_>>().pop().unwrap()
    }

    /// A key lives until every possible cluster time is a full TTL past every possible time of its write, whatever the time of day does.
    #[test]
    fn keys_never_expire_early() {
        let written = ClusterTime::new(NOW_MS, NOW_MS + 8, 0);
        for write in [&["set k v px 100"][..], &["psetex k 100 v"], &["hset k f v", "pexpire k 100"]] {
            for (earliest_ms, exists) in [(NOW_MS + 107, 1), (NOW_MS + 108, 0)] {
                let mut commands: Vec<_> = write.iter().map(|line| (written, *line)).collect();
                commands.push((ClusterTime::new(earliest_ms, earliest_ms + 50, 7_200_000), "exists k"));
                assert_eq!(execute(&commands), Reply::Integer(exists), "{write:?} at {earliest_ms}");
            }
        }
        assert_eq!(
            execute(&[(written, "set k v"), (written, "expire k 0"), (written, "exists k")]),
            Reply::Integer(0)
        );
    }

    /// A node with an exact clock reports no longer TTL than a node with an uncertain one has set.
    #[test]
    fn ttl_never_exceeds_what_was_set() {
        for width_ms in 0..=UNCERTAINTY_MS + COMMIT_WAIT_MS_MAX {
            let written = ClusterTime::new(NOW_MS, NOW_MS + width_ms, 0);
            let read = ClusterTime::from_exact_ms(NOW_MS).advanced_by(commit_wait_duration(written));
            let reply = execute(&[(written, "set k v ex 10"), (read, "pttl k")]);
            assert!(matches!(reply, Reply::Integer(9_990..=10_000)), "{width_ms}: {reply:?}");
            assert_eq!(execute(&[(written, "set k v ex 10"), (read, "ttl k")]), Reply::Integer(10));
        }
    }

    /// Absolute times and stream IDs are the agreed time of day.
    #[test]
    fn clients_see_the_time_of_day() {
        let at = |ms| ClusterTime::new(NOW_MS + ms, NOW_MS + ms + 3, 500_000);
        let write = (at(0), "set k v pxat 1500100");
        assert_eq!(execute(&[write, (at(99), "pexpiretime k")]), Reply::Integer(1_500_100));
        assert_eq!(execute(&[write, (at(100), "get k")]), Reply::Nothing);
        assert_eq!(execute(&[(at(0), "xadd k * f v")]), Reply::bulk_from_text("1500000-0"));
    }

    /// A pending entry is claimed only once it has certainly been idle for long enough.
    #[test]
    fn pending_entries_are_not_claimed_early() {
        let delivered = ClusterTime::new(NOW_MS, NOW_MS + 8, 0);
        for (earliest_ms, claimed) in
            [(NOW_MS + 107, vec![]), (NOW_MS + 108, vec![Reply::bulk_from_text("1-1")])]
        {
            let reply = execute(&[
                (delivered, "xadd k 1-1 f v"),
                (delivered, "xgroup create k g 0"),
                (delivered, "xreadgroup group g a streams k >"),
                (ClusterTime::new(earliest_ms, earliest_ms + 50, 7_200_000), "xclaim k g b 100 1-1 justid"),
            ]);
            assert_eq!(reply, Reply::Array(claimed));
        }
    }
}
