//! Internal: replaces the crate `chrono-tz` with an empty one.
//!
//! The pinned openraft depends on `display-more`, which requires `chrono-tz` and uses nothing of it. The original generates and
//! compiles the whole time zone database. If a dependency starts to use it, the build fails: then remove the patch.
