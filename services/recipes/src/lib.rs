//! What programs need to work together, built on the client alone: on leases, transactions and watches.
//!
//! | Recipe | What it guarantees |
//! |---|---|
//! | [`Lock`] | one holder at a time, as long as it heeds [`Held::lost`]; a later holder has a higher [token](Held::token) |
//! | [`RwLock`] | one writer or any number of readers, likewise; writers do not starve |
//! | [`Semaphore`] | so many holders at a time, likewise |
//! | [`Election`] | one leader at a time, likewise, and all can see who |
//! | [`Duty`] | one process at a time does some work, which is dropped when that process is cut off |
//! | [`Barrier`] | nobody goes on before so many have come |
//! | [`Counter`] | every addition counts once |
//! | [`Queue`] | items come out in the order in which they went in: each until it is done, or each once at most |
//! | [`draw`] | all choose the same one of many for a key, and others only when that one has gone |
//! | [`Mirror`] | keys in memory, as they were a moment ago, and word of each change |
//! | [`look_anywhere`] | what any node can tell is told as long as one answers |
//! | [`now_ms`] | nothing: it is what this machine's clock says, for people |
//!
//! # Holding, and losing
//! Whatever is held is held by a lease that a task keeps alive. A holder that is cut off is told before its lease ends: its
//! [`Held::lost`] comes first, and others have their turn later. A process that is stopped in between, or sleeps with its
//! machine, may wake up and go on all the same. What it writes to the cluster then does not take effect, where the write
//! demands [the lease](Held::lease); what it tells others does no harm where they refuse a lower [token](Held::token) than they
//! have seen.
//!
//! # Names
//! A name is any text. What belongs to it is in keys that begin with the recipe and the name in braces, as
//! `locks/{deploy}/holder`, so that all of it is in one shard, and people can look.

mod anywhere;
mod barrier;
mod claims;
mod clock;
mod counter;
mod draw;
mod duty;
mod election;
mod held;
mod journal;
mod keeper;
mod lock;
mod mirror;
mod queue;
mod rw_lock;
mod semaphore;
mod wait_queue;
mod wakeups;

pub use anywhere::look_anywhere;
pub use barrier::Barrier;
pub use claims::{Claim, claims};
pub use clock::now_ms;
pub use counter::Counter;
pub use draw::draw;
pub use duty::{Duty, OnDuty};
pub use election::Election;
pub use held::{Held, Holder};
pub use journal::MirrorCursor;
pub use lock::Lock;
pub use mirror::{Mirror, Mirrored};
pub use queue::{Queue, Taken};
pub use rw_lock::RwLock;
pub use semaphore::Semaphore;

use client::{Client, Consistency};
use std::time::Duration;

/// For how long a holder that is not heard from keeps what it holds, unless it says otherwise.
pub const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// The name of this process, as others see it where it holds something: its host's and its id.
pub fn whoami() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname");
    let host = host.map_or_else(|_| "unknown".to_owned(), |host| host.trim().to_owned());
    format!("{host}:{}", std::process::id())
}

/// The same client, whose reads see whatever was written before them.
fn fresh(client: &Client) -> Client {
    client.with_consistency(Consistency::Linearizable)
}
