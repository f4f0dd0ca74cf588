//! Leases: claims that expire unless they are renewed. A lease lives in one shard. Keys of any shard can be attached to it,
//! and are deleted when it expires.

use crate::{LeaseId, SHARDS_MAX, ShardId};
use bincode::{Decode, Encode};

/// The longest time that a lease may be granted for: a year.
pub const LEASE_TTL_MS_MAX: u64 = 366 * 24 * 3_600 * 1_000;

/// The number of bits in a lease id that hold its shard.
const SHARD_BITS: u32 = SHARDS_MAX.trailing_zeros();

impl LeaseId {
    /// The id of a shard's lease with this number, counted from 1.
    pub fn new(shard: ShardId, number: u64) -> Self {
        Self(number << SHARD_BITS | u64::from(shard.0))
    }

    /// The shard that holds the lease.
    pub fn shard(self) -> ShardId {
        ShardId((self.0 % u64::from(SHARDS_MAX)) as u32)
    }
}

/// The action of an [`Operation::Lease`](crate::Operation::Lease).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LeaseCommand {
    /// Grants a new lease.
    Grant {
        /// The TTL, in replicated time.
        ttl_ms: u64,
    },
    /// Renews the lease for its full TTL.
    KeepAlive(LeaseId),
    /// Reads the remaining time.
    Look(LeaseId),
    /// Revokes the lease. Writes that require it or attach a key to it fail from then on.
    End(LeaseId),
    /// Deletes some of the keys that this shard has attached to an ended lease.
    Release(LeaseId),
    /// Deletes the lease's record, once no shard has keys attached to it.
    Forget(LeaseId),
}

/// The expiry of a written key, until the next write to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum KeyExpiry {
    /// The key stays until it is deleted.
    #[default]
    Forever,
    /// The key keeps its current expiry.
    AsBefore,
    /// The key expires with this lease.
    WithLease(LeaseId),
    /// The key expires after this many milliseconds of replicated time.
    For(u64),
}

/// A lease that must be alive when a transaction takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LeaseDependency {
    /// The lease.
    pub lease: LeaseId,
    /// The shard of a key that is attached to it.
    pub home: Option<ShardId>,
}
