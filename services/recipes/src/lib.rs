//! What programs need to work together, built on the client alone: on leases, transactions and watches.
//!
//! | Recipe | What it guarantees |
//! |---|---|
//! | [`Duty`] | one process at a time does some work, which is dropped when that process is cut off |
//! | [`Counter`] | every addition counts once |
//! | [`draw`] | all choose the same one of many for a key, and others only when that one has gone |
//! | [`Mirror`] | keys in memory, as they were a moment ago, and word of each change |
//! | [`look_anywhere`] | what any node can tell is told as long as one answers |
//! | [`now_ms`] | nothing: it is what this machine's clock says, for people |
//!
//! [`Lock`], [`RwLock`], [`Semaphore`], [`Election`], [`Barrier`] and [`Queue`] are re-exported from [`client::recipes`].
//! [`commands`] brings locks and elections to the command line.

mod anywhere;
mod clock;
mod command;
mod counter;
mod draw;
mod duty;
mod journal;
mod mirror;
mod records;

pub use anywhere::look_anywhere;
pub use client::recipes::{
    Barrier, Claim, Election, Held, Holder, Lock, Queue, RwLock, Semaphore, TTL_DEFAULT, Taken, claims,
    whoami,
};
pub use clock::now_ms;
pub use command::commands;
pub use counter::Counter;
pub use draw::draw;
pub use duty::{Duty, OnDuty};
pub use journal::MirrorCursor;
pub use mirror::{Mirror, Mirrored};
pub use records::{bad_request, from_json, or_empty, scan_prefix, to_hex, to_json};

use client::{Client, Consistency};

/// The same client, whose reads see whatever was written before them.
fn fresh(client: &Client) -> Client {
    client.with_consistency(Consistency::Linearizable)
}
