//! Limits of one crate that depend on those of another crate that it cannot see.

use client::{DEADLINE_MAX, IDLE_MAX, WINDOW};
use kvserver::machine::bounds;
use std::time::Duration;

/// A session never expires while a client may still use it: the client's last write in a session ends before even a state
/// machine under pressure drops the session.
#[test]
fn clients_give_sessions_up_before_machines_forget_them() {
    let forgotten_min = Duration::from_millis(bounds::SESSION_IDLE_MIN_MS);
    assert!(IDLE_MAX + DEADLINE_MAX < forgotten_min, "{IDLE_MAX:?} and {DEADLINE_MAX:?}, {forgotten_min:?}");
    const { assert!(bounds::SESSION_IDLE_MIN_MS < bounds::SESSION_TTL_MS) };
}

/// A client that uses its window to the full stays within the machine's.
#[test]
fn clients_keep_to_the_window() {
    assert!(u64::from(WINDOW) <= bounds::WINDOW, "{WINDOW}, {}", bounds::WINDOW);
}
