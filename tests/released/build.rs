//! Extracts the sources of the last release from the repository's history, for the tests beside this file.

use std::error::Error;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

/// The commit of the last release.
const RELEASE: &str = "26b70b8e2cf24304bba26c1892e0afaf83ff7086";

/// The roots of the release's client tests.
const TEST_ROOTS: [&str; 2] = ["client/tests/client/main.rs", "client/tests/hostile/main.rs"];

fn main() -> Result<(), Box<dyn Error>> {
    let out = env::var("OUT_DIR")?;
    let out = Path::new(&out);
    println!("cargo::rustc-check-cfg=cfg(has_release)");
    println!("cargo::rerun-if-changed=build.rs");
    if !git().args(["cat-file", "-e", RELEASE]).stderr(Stdio::null()).status().is_ok_and(|it| it.success()) {
        println!("cargo::warning=compatibility is not checked: this checkout lacks commit {RELEASE}");
        // Cargo takes a missing file for a changed one, so the next build looks again.
        println!("cargo::rerun-if-changed={}", out.join("release.tar").display());
        return Ok(());
    }
    run(git().args(["archive", "--output"]).arg(out.join("release.tar")).args([RELEASE, "*.rs"]))?;
    run(Command::new("tar").args(["--extract", "--touch", "--file", "release.tar"]).current_dir(out))?;
    for root in TEST_ROOTS.map(|root| out.join(root)) {
        // `include!` takes no inner doc comments.
        fs::write(&root, fs::read_to_string(&root)?.replace("//!", "//"))?;
    }
    println!("cargo::rustc-cfg=has_release");
    Ok(())
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir("../..");
    git
}

fn run(command: &mut Command) -> Result<(), Box<dyn Error>> {
    match command.status()? {
        status if status.success() => Ok(()),
        status => Err(format!("{command:?} failed: {status}").into()),
    }
}
