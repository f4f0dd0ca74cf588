//! Checks of the repository that start no node: its structure, its documents, and limits that two crates must agree on.

mod architecture;
mod bounds;
mod build_cache;
mod downcasts;
mod error_codes;
mod manual;
mod one_build;
mod probe;
mod repair_pages;
mod rows;
mod runner;
mod rustc_wrapper;

use std::path::Path;
use std::sync::LazyLock;

/// The workspace's root.
fn root() -> &'static Path {
    static PACKAGE: LazyLock<String> = LazyLock::new(|| test_support::in_package("."));
    Path::new(&*PACKAGE).parent().expect("this crate is in the workspace")
}

/// The text of a file; a relative path starts at the root.
fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
