//! The last release's `client/tests/hostile`, unchanged, compiled against today's client.

#![cfg(all(has_release, not(clippy)))]

include!(concat!(env!("OUT_DIR"), "/client/tests/hostile/main.rs"));
