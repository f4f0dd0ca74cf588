//! Locks, elections and other ways for programs to coordinate, built on leases, transactions and watches.
//!
//! | Recipe | What it guarantees |
//! |---|---|
//! | [`Lock`] | one holder at a time, as long as it heeds [`Held::lost`]; a later holder has a higher [token](Held::token) |
//! | [`RwLock`] | one writer or any number of readers, likewise; writers do not starve |
//! | [`Semaphore`] | a fixed number of holders at a time, likewise |
//! | [`Election`] | one leader at a time, likewise, whose name all can read |
//! | [`Barrier`] | no process continues before a fixed number have arrived |
//! | [`Queue`] | items come out in FIFO order: each at least once, or each at most once |
//!
//! # Losing a lock
//! A background task renews the holder's lease. If renewal fails, [`Held::lost`] resolves before the lease expires. A paused
//! process may still resume later and continue. Its writes to the cluster then have no effect if they are conditional on its
//! [fence](Held::fence); other systems must reject a [token](Held::token) lower than one they have seen.
//!
//! # Names
//! A name is any text. Its keys start with the recipe and the name in braces, as in `locks/{deploy}/holder`, so they share a
//! shard. A token that is limited to some keys must cover these.

mod barrier;
mod claims;
mod defaults;
mod election;
mod held;
mod lease_renewer;
mod lock;
mod queue;
mod rw_lock;
mod semaphore;
mod wait_queue;
mod wakeups;

pub use barrier::Barrier;
pub use claims::{HeldClaimInfo, claims};
pub use defaults::{TTL_DEFAULT, default_holder_name};
pub use election::Election;
pub use held::{Held, HolderInfo};
pub use lock::Lock;
pub use queue::{ClaimedItem, Queue};
pub use rw_lock::RwLock;
pub use semaphore::Semaphore;

use defaults::linearizable_client;
