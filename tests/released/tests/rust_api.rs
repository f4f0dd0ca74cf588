//! Programs written against a release still compile. Each line of the lists in `rust/` uses one public item: its path, its
//! signature, its fields or variants, or its traits. An error here quotes the line; restore the item in its crate's `compat.rs`.

#![cfg(not(clippy))]
#![allow(warnings, reason = "the programs use deprecated items, and never run")]

include!(concat!(env!("OUT_DIR"), "/rust_api.rs"));

/// The compiler has checked the lists, and they are not empty.
#[test]
fn released_items_compile() {
    assert!(PROGRAMS > 5_000, "only {PROGRAMS} lines were read");
}
