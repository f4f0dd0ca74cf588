//! Keeps add-only tokens from making another sender's batch pass for a duplicate.
//!
//! A client chooses its producer id and its idempotency keys, and can choose another's. So a partition remembers those of each add-only
//! token apart. Everybody else may delete the topic anyway, and shares one scope. A token also reads the shared scope, which has the
//! fences of transactions, and what the token has sent before format level 5.

use service_host::Caller;
use service_recipes::stable_hash;
use std::fmt;

/// Whose sequences and idempotency keys an append may change. It displays as its part of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupScope {
    Shared,
    /// The hash of a token's name. The name might not fit a key beside the longest idempotency key.
    Token(u64),
}

impl DedupScope {
    pub(crate) fn of(caller: &Caller) -> Self {
        if caller.only_adds_through("topics") {
            Self::Token(stable_hash(caller.name().as_bytes(), 0))
        } else {
            Self::Shared
        }
    }

    /// The scopes that an append reads, with its own last.
    pub(crate) fn visible(self) -> impl Iterator<Item = Self> {
        (self != Self::Shared).then_some(Self::Shared).into_iter().chain([self])
    }
}

impl fmt::Display for DedupScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shared => Ok(()),
            Self::Token(hash) => write!(f, "@{hash:016x}"),
        }
    }
}
