//! The clients' environment, which stops them and records their observations.

use client::{Code, Error};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

/// What a client relied on in vain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// What a transaction reads was there at one moment, and all that it writes takes effect or nothing.
    Transactions,
    /// What demands a lease takes effect only while that is alive.
    Leases,
    /// Numbers come without a gap.
    Sequences,
    /// A client sees what it has written.
    ReadYourWrites,
    /// Watchers hear of every change, once and in order.
    Watches,
    /// What makes sense is not refused.
    Refusals,
    /// Once all is mended, everything can be read.
    Rest,
}

/// The clients' environment: a cluster, and a recorder of their observations.
pub trait Ground: Send + Sync + 'static {
    /// Whether clients are to end.
    fn has_ended(&self) -> bool;

    /// Takes note of what happens.
    fn note(&self, what: fmt::Arguments<'_>);

    /// Takes note of what must not be.
    fn object(&self, promise: Promise, what: String);
}

/// Checks an error that a client received. A disk may be full for a while; no other rejection is allowed.
pub(crate) fn hear(ground: &Arc<dyn Ground>, who: fmt::Arguments<'_>, error: &Error) {
    ground.note(format_args!("{who} is told: {error}"));
    let is_refusal = |code: &Code| !matches!(code, Code::InsufficientStorage | Code::LeaseEnded);
    if matches!(error, Error::Rejected { code, .. } if is_refusal(code)) {
        ground.object(Promise::Refusals, format!("{who} is refused: {error}"));
    }
}

pub(crate) async fn rest(rng: &mut StdRng, pause_max: Duration) {
    sleep(pause_max.mul_f64(rng.random_range(0.0..=1.0))).await;
}

/// Locks, whatever became of earlier holders: each critical section here leaves its data whole.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The number that a value is the text of.
pub(crate) fn number<T: std::str::FromStr>(value: Option<&[u8]>) -> Option<T> {
    std::str::from_utf8(value?).ok()?.parse().ok()
}
