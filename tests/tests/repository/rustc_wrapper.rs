//! `.cargo/rustc-wrapper` matches cargo's arguments. If it stops matching, nothing fails, but the build takes minutes longer.

use crate::{read, root};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

const MANIFEST: &str = r#"
package = { name = "probe", edition = "2024" }
lib.path = "lib.rs"
profile.dev.opt-level = 1
[workspace]
"#;

const LIBRARY: &str = r#"
#[test] #[should_panic] fn asserts() { debug_assert!(false) }
#[test] #[should_panic] fn overflows() { std::hint::black_box(std::hint::black_box(u8::MAX) + 1); }
"#;

/// Runs cargo on an optimised package, and returns the compiler's last arguments.
fn run_cargo(arguments: &[&str]) -> String {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name| folder.path().join(name);
    let compiler = "#!/bin/sh\necho \"$@\" >\"$0.arguments\"\nexec rustc \"$@\"\n";
    for (name, text) in [("Cargo.toml", MANIFEST), ("lib.rs", LIBRARY), ("compiler", compiler)] {
        fs::write(path(name), text).expect("the file is written");
    }
    fs::set_permissions(path("compiler"), Permissions::from_mode(0o755)).expect("the file is ours");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(arguments).args(["--quiet", "--offline", "--target-dir=target"]).current_dir(&folder);
    cargo.env("RUSTC", path("compiler")).env("RUSTC_WRAPPER", root().join(".cargo/rustc-wrapper"));
    assert!(cargo.status().expect("cargo starts").success());
    read(path("compiler.arguments"))
}

/// In an optimised package, the wrapper lowers the level of a debug build's test binary, and of nothing else.
#[test]
fn only_debug_test_binaries_lose_their_optimisation() {
    for (command, is_changed) in [
        (&["build", "--tests"][..], true),
        (&["build", "--lib"], false),
        (&["build", "--tests", "--release"], false),
    ] {
        let arguments = run_cargo(command);
        assert_eq!(arguments.ends_with("-C opt-level=0\n"), is_changed, "{arguments}");
    }
}

/// Debug builds keep their assertions and overflow checks at any level, and other builds gain none.
#[test]
fn only_debug_builds_have_assertions() {
    const UNOPTIMISED: &str = "--config=profile.dev.opt-level=0";
    for (command, is_debug) in [
        (&["test", "--lib"][..], true),
        (&["test", "--lib", UNOPTIMISED], true),
        (&["build", UNOPTIMISED, "--config=profile.dev.debug-assertions=false"], false),
        (&["build", "--release"], false),
    ] {
        let arguments = run_cargo(command);
        assert_eq!(arguments.contains("--cfg debug_assertions"), is_debug, "{arguments}");
    }
}
