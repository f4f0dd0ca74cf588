//! The last release's `client/tests/hostile`, unchanged, compiled against today's client.

#![cfg(all(has_release, not(clippy)))]
#![allow(deprecated, reason = "a release uses the names of its time")]

include!(concat!(env!("OUT_DIR"), "/client/tests/hostile/main.rs"));
