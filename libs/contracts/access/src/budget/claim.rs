//! A request for units of a budget, as the ledger and its queues see it.

/// A scan of up to this size, such as the read of one key, does not wait for its account's large reads.
const SMALL_SCAN_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AccountId(pub(super) usize);

/// A holder's request for more units.
#[derive(Clone, Copy, Debug)]
pub(super) struct BudgetClaim {
    pub(super) account: AccountId,
    pub(super) holder_id: u64,
    pub(super) kind: ClaimKind,
    pub(super) units: usize,
    /// What the reservation holds already, and keeps while it waits.
    pub(super) held: usize,
    /// The part of `held` that counts as an unfinished scan.
    pub(super) scanned: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClaimKind {
    Plain,
    /// A page of a read whose size shows only at its end.
    Scan,
    SmallScan,
    /// It cannot be refused for its size, so it overdraws rather than wait for a class that is never empty.
    Mandatory,
}

impl AccountId {
    pub(super) const FIRST: Self = Self(0);
}

impl BudgetClaim {
    pub(super) fn total(self) -> usize {
        self.held.saturating_add(self.units)
    }

    /// The value of `scanned` once it is granted.
    pub(super) fn scanned_after(self) -> usize {
        if self.kind == ClaimKind::Scan && self.units > 0 { self.total() } else { self.scanned }
    }

    pub(super) fn for_scan(self) -> Self {
        Self {
            kind: if self.total() > SMALL_SCAN_BYTES { ClaimKind::Scan } else { ClaimKind::SmallScan },
            ..self
        }
    }
}
