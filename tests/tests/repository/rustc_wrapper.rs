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

/// In an optimised package, the wrapper changes the test binary of a debug build, and nothing else.
#[test]
fn only_debug_test_binaries_lose_their_optimisation() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name| folder.path().join(name);
    let compiler = "#!/bin/sh\necho \"$@\" >\"$0.arguments\"\nexec rustc \"$@\"\n";
    for (name, text) in [("Cargo.toml", MANIFEST), ("lib.rs", ""), ("compiler", compiler)] {
        fs::write(path(name), text).expect("the file is written");
    }
    fs::set_permissions(path("compiler"), Permissions::from_mode(0o755)).expect("the file is ours");

    for (flags, is_changed) in
        [(&["--tests"][..], true), (&["--lib"], false), (&["--tests", "--release"], false)]
    {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--quiet", "--offline", "--target-dir=target"]).args(flags).current_dir(&folder);
        cargo.env("RUSTC", path("compiler")).env("RUSTC_WRAPPER", root().join(".cargo/rustc-wrapper"));
        assert!(cargo.status().expect("cargo starts").success());
        let arguments = read(path("compiler.arguments"));
        assert_eq!(arguments.ends_with("-C opt-level=0\n"), is_changed, "{arguments}");
    }
}
