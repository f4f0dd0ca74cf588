//! The binary under test: the `flotilla` that stands beside this test's own executable.
//!
//! `cargo test --workspace` builds the binary before any test runs, because the package `flotilla` has integration tests.
//! `cargo test -p tests` does not, so this module first builds a binary that is missing or older than its sources: a test
//! must never run stale code.
//!
//! The sources are found by walking the workspace. Cargo's dependency list beside the binary is written only by `cargo
//! build`, so a fresh clone has none.
//!
//! `FLOTILLA_TEST_BINARY` names another binary instead, such as a release on which a new test must fail.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

/// The workspace's root.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Folders, at any depth, that contribute nothing to the binary.
const OTHER_FOLDERS: [&str; 6] = ["target", "tests", "benches", "examples", "docs", "deploy"];

/// The path of the binary; built where necessary, once for each process.
///
/// # Panics
/// If it is not there and cannot be built.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(named) = std::env::var_os("FLOTILLA_TEST_BINARY") {
            return named.into();
        }
        let test = std::env::current_exe().expect("a running test knows its own executable");
        // target/<profile>/deps/<test>
        let profile = test.ancestors().nth(2).expect("a test lies two levels below the profile's directory");
        let binary = profile.join("flotilla");
        if !is_fresh(&binary, Path::new(ROOT)).expect("the sources can be looked through") {
            build(profile).expect("there is a binary to test");
        }
        assert!(binary.exists(), "cargo built no {}", binary.display());
        binary
    })
}

/// Whether the binary is there and no older than anything below `root` that may have gone into it.
fn is_fresh(binary: &Path, root: &Path) -> io::Result<bool> {
    match modified(binary) {
        Ok(built) => Ok(newest_source(root)? <= built),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// The modification time of the newest source below `folder`. A crate's test code does not count: cargo does not rebuild the
/// binary for it either.
fn newest_source(folder: &Path) -> io::Result<SystemTime> {
    let mut newest = SystemTime::UNIX_EPOCH;
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str().filter(|name| !name.starts_with('.')) else { continue };
        let is_folder = entry.file_type()?.is_dir();
        if is_folder && !OTHER_FOLDERS.contains(&name) {
            newest = newest.max(newest_source(&entry.path())?);
        } else if !is_folder && name != "tests.rs" && !name.ends_with(".md") {
            newest = newest.max(modified(&entry.path())?);
        }
    }
    Ok(newest)
}

fn modified(path: &Path) -> io::Result<SystemTime> {
    std::fs::metadata(path)?.modified()
}

/// Builds the binary into the folder of its profile.
///
/// # Errors
/// If it does not build.
pub fn build(folder: &Path) -> io::Result<()> {
    let profile = match folder.file_name().and_then(|name| name.to_str()) {
        // The one profile whose folder is called otherwise.
        Some("debug") | None => "dev",
        Some(name) => name,
    };
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--quiet", "-p", "flotilla", "--profile", profile]).current_dir(ROOT);
    cargo.status()?.success().then_some(()).ok_or_else(|| io::Error::other("flotilla does not build"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::time::Duration;

    /// A binary is fresh if it exists and none of its sources is newer. This needs no dependency list from cargo, and
    /// unrelated files do not make it stale.
    #[test]
    fn freshness() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| root.path().join(name);
        let set = |name: &str, seconds| {
            std::fs::create_dir_all(path(name).parent().expect("a path below the root")).expect("made");
            let file = File::options().create(true).append(true).open(path(name)).expect("opened");
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).expect("set");
        };
        let is_fresh = || is_fresh(&path("target/debug/flotilla"), root.path()).expect("looked through");
        set("services/console/assets/console.js", 10);
        assert!(!is_fresh(), "there is none");
        set("target/debug/flotilla", 20);
        assert!(is_fresh());
        let others = ["tests/src/lib.rs", "kvserver/src/machine/tests.rs", "README.md", "target/debug/x.rs"];
        for other in others {
            set(other, 30);
            assert!(is_fresh(), "{other}");
        }
        for source in ["services/console/assets/console.js", "Cargo.lock", "flotilla/src/main.rs"] {
            set(source, 21);
            assert!(!is_fresh(), "{source}");
            set(source, 20);
            assert!(is_fresh(), "{source}");
        }
    }
}
