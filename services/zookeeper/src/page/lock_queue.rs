//! Tells the holders of a lock from its waiters. The server knows no locks, so this goes by the names that recipes give to their
//! ephemeral znodes.

const SEQUENCE_DIGITS: usize = 10;

/// kazoo names a semaphore's leases by a UUID alone.
const UUID_DIGITS: usize = 32;

/// What precedes the sequence number in kazoo, Curator, and ZooKeeper's own election recipe.
const MARKERS: [(&str, LockClaimMode); 8] = [
    ("__lock__", LockClaimMode::Exclusive),
    ("__rlock__", LockClaimMode::Shared),
    ("lock-", LockClaimMode::Exclusive),
    ("latch-", LockClaimMode::Exclusive),
    ("__WRIT__", LockClaimMode::Exclusive),
    ("__READ__", LockClaimMode::Shared),
    ("lease-", LockClaimMode::CuratorLease),
    ("n_", LockClaimMode::Exclusive),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LockClaimMode {
    Exclusive,
    Shared,
    CuratorLease,
    KazooLease,
}

/// A contender's znode. It sorts in the order of the queue.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LockClaim {
    sequence: u64,
    pub(super) mode: LockClaimMode,
    pub(super) name: String,
    pub(super) session: i64,
}

/// One page of a lock's claims, which are added in any order.
#[derive(Default)]
pub(super) struct LockQueue {
    pub(super) page: Vec<LockClaim>,
    pub(super) total: u64,
    /// Whether a client is acquiring a lease of Curator's semaphore. It creates the lease first, and then waits until few enough exist.
    pub(super) is_acquiring: bool,
    /// For a semaphore: the path of the lock at which clients wait for a lease.
    pub(super) waiters_path: Option<String>,
    page_start: Option<LockClaim>,
    limit: usize,
    /// Sequence numbers.
    first: u64,
    first_exclusive: u64,
    last: u64,
}

impl LockClaim {
    pub(super) fn parse(name: &[u8], session: i64) -> Option<Self> {
        let name = str::from_utf8(name).ok()?;
        if name.len() == UUID_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Some(Self { sequence: 0, mode: LockClaimMode::KazooLease, name: name.into(), session });
        }
        let (stem, digits) = name.split_at_checked(name.len().checked_sub(SEQUENCE_DIGITS)?)?;
        // `block-` is no lock.
        let &(_, mode) = MARKERS.iter().find(|(marker, _)| {
            stem.strip_suffix(*marker)
                .is_some_and(|rest| marker.starts_with('_') || !rest.ends_with(char::is_alphanumeric))
        })?;
        Some(Self { sequence: digits.parse().ok()?, mode, name: name.into(), session })
    }
}

impl LockQueue {
    /// Keeps `limit` claims, from the one called `first_name` on.
    pub(super) fn new(first_name: &str, limit: usize) -> Self {
        let page_start = LockClaim::parse(first_name.as_bytes(), 0);
        Self { page_start, limit, first: u64::MAX, first_exclusive: u64::MAX, ..Self::default() }
    }

    pub(super) fn add(&mut self, claim: LockClaim) {
        self.total += 1;
        (self.first, self.last) = (self.first.min(claim.sequence), self.last.max(claim.sequence));
        if claim.mode == LockClaimMode::Exclusive {
            self.first_exclusive = self.first_exclusive.min(claim.sequence);
        }
        if self.page_start.as_ref() <= Some(&claim) {
            self.page.insert(self.page.partition_point(|other| *other < claim), claim);
            self.page.truncate(self.limit);
        }
    }

    pub(super) fn holds(&self, claim: &LockClaim) -> bool {
        match claim.mode {
            LockClaimMode::Exclusive => claim.sequence == self.first,
            LockClaimMode::Shared => claim.sequence <= self.first_exclusive,
            LockClaimMode::CuratorLease => {
                !self.is_acquiring || self.total == 1 || claim.sequence < self.last
            }
            LockClaimMode::KazooLease => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether each claim holds, in a queue of these stems that arrives backwards.
    fn holders(stems: &[&str], first_name: &str) -> Vec<bool> {
        let mut queue = LockQueue { is_acquiring: true, ..LockQueue::new(first_name, 4) };
        for (sequence, stem) in stems.iter().enumerate().rev() {
            queue.add(LockClaim::parse(format!("{stem}{sequence:010}").as_bytes(), 1).unwrap());
        }
        queue.page.iter().map(|claim| queue.holds(claim)).collect()
    }

    /// The sequence decides and not the name, readers share up to the first writer, and a later page has no holder of its own.
    #[test]
    fn holders_follow_the_recipes() {
        assert_eq!(holders(&["_c_f-lock-", "_c_a-lock-"], ""), [true, false]);
        assert_eq!(
            holders(&["c__rlock__", "b__rlock__", "a__lock__", "a__rlock__"], ""),
            [true, true, false, false]
        );
        assert_eq!(holders(&["_c_f-__WRIT__", "_c_a-__READ__"], ""), [true, false]);
        assert_eq!(holders(&["_c_a-lease-"; 3], ""), [true, true, false]);
        assert_eq!(holders(&["latch-"; 100], "latch-0000000004"), [false; 4]);
        for name in ["block-0000000001", "session_0000000001", "lock-1", "é123456789"] {
            assert!(LockClaim::parse(name.as_bytes(), 1).is_none(), "{name}");
        }
    }
}
