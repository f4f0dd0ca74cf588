//! `.cargo/rustc-wrapper` matches cargo's arguments. If it stops matching, nothing fails, but the build takes minutes longer.

use crate::probe::ProbePackage;
use crate::read;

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

/// Records the arguments of each compilation.
const COMPILER: &str = "#!/bin/sh\necho \"$@\" >\"$0.arguments\"\nexec rustc \"$@\"\n";

fn optimised_package() -> ProbePackage {
    let package = ProbePackage::new(&[("Cargo.toml", MANIFEST), ("lib.rs", LIBRARY), ("compiler", COMPILER)]);
    package.run("chmod", &["+x", "compiler"]);
    package
}

/// Runs cargo, and returns the compiler's last arguments.
fn run_cargo(package: &ProbePackage, arguments: &[&str]) -> String {
    package.run("env", &[&["RUSTC=./compiler", "cargo", "--offline"], arguments].concat());
    read(package.path("compiler.arguments"))
}

/// In an optimised package, the wrapper lowers the level of a debug build's test binary, and of nothing else.
#[test]
fn only_debug_test_binaries_lose_their_optimisation() {
    for (command, is_changed) in [
        (&["build", "--tests"][..], true),
        (&["build", "--lib"], false),
        (&["build", "--tests", "--release"], false),
    ] {
        let arguments = run_cargo(&optimised_package(), command);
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
        let arguments = run_cargo(&optimised_package(), command);
        assert_eq!(arguments.contains("--cfg debug_assertions"), is_debug, "{arguments}");
    }
}

/// A crate is compiled incrementally once it has changed.
#[test]
fn only_a_second_compilation_is_incremental() {
    let package = optimised_package();
    assert!(!run_cargo(&package, &["build"]).contains("incremental="));
    package.write("lib.rs", "");
    assert!(run_cargo(&package, &["build"]).contains(" -C incremental="));
}

/// A new rule in the wrapper compiles everything again, and a new comment nothing.
#[test]
fn a_changed_wrapper_compiles_again() {
    let (package, wrapper) = (optimised_package(), ".cargo/rustc-wrapper");
    for (line, compiles) in [("", true), ("# a comment\n", false), ("true\n", true)] {
        package.write(wrapper, &(read(wrapper) + line));
        assert_eq!(package.run("cargo", &["build", "--offline"]).contains("Compiling"), compiles, "{line}");
    }
}
