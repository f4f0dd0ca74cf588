//! Nothing expires early, nothing that was renewed in time is removed, and everything expires eventually.
//!
//! An acknowledged write guarantees its entry from the reply until one TTL after the request was *sent*. A read that lies wholly
//! within such a guarantee must find the entry. Writes with an unknown outcome guarantee nothing, and they may not shorten what
//! others guarantee.

use super::{LIVENESS_TIMEOUT, Span, Verdict, at_least};
use std::time::Duration;

/// The history of one key, session, instance or message. No client deletes it, and its name is not used again.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) name: String,
    /// `None` for an entry that must stay.
    pub(crate) ttl: Option<Duration>,
    /// The creation and the acknowledged renewals, in order.
    pub(crate) writes: Vec<Span>,
    /// Whether the outcome of a renewal is unknown.
    pub(crate) has_unknown_write: bool,
    /// Each read, and whether it found the whole entry. A renewal that finds no entry is a read.
    pub(crate) reads: Vec<(Span, bool)>,
}

impl Entry {
    pub(crate) fn new(name: String, ttl: Option<Duration>, created: Span) -> Self {
        Self { name, ttl, writes: vec![created], has_unknown_write: false, reads: Vec::new() }
    }

    /// When the entry must be gone. A paused node may apply a write with an unknown outcome until `faults_end`.
    pub(crate) fn overdue_at(&self, faults_end: Duration) -> Option<Duration> {
        let last_write = self.writes.last()?.received;
        let last_write = if self.has_unknown_write { last_write.max(faults_end) } else { last_write };
        Some(last_write + self.ttl? + LIVENESS_TIMEOUT)
    }

    /// The index of the last write that guarantees the entry during the whole read.
    fn guarantee(&self, read: Span) -> Option<usize> {
        self.writes.iter().rposition(|write| {
            write.received <= read.sent
                && self.ttl.is_none_or(|ttl| read.received < write.sent + at_least(ttl))
        })
    }
}

/// Checks the entries of one kind. Clients read each entry with a TTL until it is gone or overdue.
pub(crate) fn check(entries: &[Entry], are_renewable: bool) -> Verdict {
    let mut verdict = Verdict::default();
    let (mut guaranteed, mut after_renewal, mut expired) = (0, 0, 0);
    for entry in entries {
        let Entry { name, ttl, writes, reads, .. } = entry;
        for &(read, is_present) in reads {
            let Some(index) = entry.guarantee(read) else { continue };
            guaranteed += 1;
            after_renewal += usize::from(index > 0);
            if !is_present {
                let write = writes[index];
                verdict.violations.push(match ttl {
                    Some(ttl) => {
                        format!("{name} expired early: written at {write} for {ttl:?}, gone at {read}")
                    }
                    None => format!("{name} must stay: present at {write}, gone at {read}"),
                });
                break;
            }
        }
        match (ttl, reads.iter().any(|(_, is_present)| !is_present)) {
            (Some(_), true) => expired += 1,
            (Some(ttl), false) => {
                let (write, read) = (writes[writes.len() - 1], reads.last().map(|(read, _)| read.sent));
                verdict.violations.push(format!(
                    "{name} never expired: written at {write} for {ttl:?}, read at {read:.2?}"
                ));
            }
            (None, _) => {}
        }
    }
    verdict = verdict.with_count("reads that had to find their entry", guaranteed, 2);
    if are_renewable {
        verdict = verdict.with_count("such reads after a renewal", after_renewal, 1);
    }
    match entries.iter().any(|entry| entry.ttl.is_some()) {
        true => verdict.with_count("expirations", expired, 1),
        false => verdict,
    }
}

/// A member's only heartbeat, which waited in the socket of a paused node for longer than its TTL.
#[derive(Clone, Debug)]
pub(crate) struct StaleHeartbeat {
    pub(crate) member: String,
    pub(crate) sent: Duration,
    /// The first read that listed the member as alive.
    pub(crate) listed: Option<Span>,
}

/// Checks that no node replayed a stale heartbeat.
pub(crate) fn check_stale_heartbeats(heartbeats: &[StaleHeartbeat]) -> Verdict {
    let replayed = heartbeats.iter().filter_map(|StaleHeartbeat { member, sent, listed }| {
        Some(format!(
            "{member} is alive at {} by a heartbeat that expired in a pause, sent at {sent:.2?}",
            (*listed)?
        ))
    });
    Verdict::from_iter(replayed).with_count("heartbeats that expired in a pause", heartbeats.len(), 1)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::*;
    use super::*;

    /// Checks a key with a TTL of 5 s that is created at 0..100 ms.
    fn check_key(renewals: &[Span], reads: &[(Span, bool)]) -> Verdict {
        let mut entry = Entry::new("key".into(), Some(ms(5_000)), span(0, 100));
        entry.writes.extend(renewals);
        entry.reads.extend(reads);
        check(&[entry], true)
    }

    /// An entry that is gone within the TTL of its creation or of a renewal is a violation.
    #[test]
    fn early_expiry_is_rejected() {
        assert_rejects(&check_key(&[], &[(span(4_000, 4_900), false)]), "expired early");
        assert_rejects(&check_key(&[span(4_000, 4_100)], &[(span(8_000, 8_100), false)]), "expired early");
    }

    /// A slow reply, a read that overlaps the renewal, and the rate error of clocks cause no violation.
    #[test]
    fn uncertain_reads_are_accepted() {
        assert_accepts(&check_key(&[], &[(span(200, 300), true), (span(400, 5_100), false)]));
        assert_accepts(&check_key(&[span(4_000, 6_000)], &[(span(5_500, 5_600), false)]));
        assert_accepts(&check_key(&[], &[(span(4_950, 4_960), false)]));
    }

    /// An entry that no read finds gone is a violation, and an unknown renewal postpones the time at which it is overdue.
    #[test]
    fn an_entry_that_stays_is_rejected() {
        assert_rejects(&check_key(&[], &[(span(70_000, 70_100), true)]), "never expired");
        let mut entry = Entry::new("key".into(), Some(ms(5_000)), span(0, 100));
        assert_eq!(entry.overdue_at(ms(30_000)), Some(ms(65_100)));
        entry.has_unknown_write = true;
        assert_eq!(entry.overdue_at(ms(30_000)), Some(ms(95_000)));
    }

    /// An entry without a TTL may never be gone.
    #[test]
    fn removing_a_permanent_entry_is_rejected() {
        let mut entry = Entry::new("instance".into(), None, span(0, 100));
        entry.reads.push((span(200, 300), true));
        assert_accepts(&check(&[entry.clone()], false));
        entry.reads.push((span(900_000, 900_100), false));
        assert_rejects(&check(&[entry], false), "must stay");
    }

    /// A member that a stale heartbeat makes alive is a violation.
    #[test]
    fn a_replayed_heartbeat_is_rejected() {
        let heartbeat = |listed| [StaleHeartbeat { member: "m".into(), sent: ms(0), listed }];
        assert_accepts(&check_stale_heartbeats(&heartbeat(None)));
        assert_rejects(&check_stale_heartbeats(&heartbeat(Some(span(9_000, 9_010)))), "expired in a pause");
    }
}
