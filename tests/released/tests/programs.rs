//! The Rust programs of the last release's examples and manual, unchanged, compiled against today's crates.

#![cfg(has_release)]
#![allow(warnings, clippy::all, clippy::pedantic, reason = "the programs are the release's, and never run")]

include!(concat!(env!("OUT_DIR"), "/programs.rs"));

/// The compiler has checked all of the release's programs.
#[test]
fn released_programs_compile() {
    assert_eq!(PROGRAMS, 12);
}
