//! Extracts the Rust programs of the last release's examples and manual from the repository's history.

use std::error::Error;
use std::fmt::Write;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

/// The last release.
const RELEASE: &str = "66d1bbddc33d095591a4aa041556a3cb40fee205";

/// The page whose blocks of Rust are whole programs.
const PAGE: &str = "docs/use/keys/rust-client.md";

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    println!("cargo::rustc-check-cfg=cfg(has_release)");
    println!("cargo::rerun-if-changed=build.rs");
    if git(&["cat-file", "-e", RELEASE]).is_err() {
        println!("cargo::warning=the release's programs are skipped: this checkout lacks commit {RELEASE}");
        // Cargo takes a missing file for a changed one, so the next build looks again.
        println!("cargo::rerun-if-changed={}", out.join("missing").display());
        return Ok(());
    }

    let mut programs = Vec::new();
    let examples = git(&["ls-tree", "-r", "--name-only", RELEASE, "examples"])?;
    for path in examples.lines().filter(|path| path.strip_suffix(".rs").is_some()) {
        programs.push(git(&["show", &format!("{RELEASE}:{path}")])?);
    }
    let page = git(&["show", &format!("{RELEASE}:{PAGE}")])?;
    for block in page.split("```rust,no_run\n").skip(1) {
        let (code, _) = block.split_once("```").ok_or("a block of Rust has no end")?;
        programs.push(format!("use client as flotilla_client;\n{code}"));
    }

    let mut source = format!("const PROGRAMS: usize = {};\n", programs.len());
    for (number, program) in programs.iter().enumerate() {
        writeln!(source, "mod program_{number} {{\n{program}}}")?;
    }
    fs::write(out.join("programs.rs"), source)?;
    println!("cargo::rustc-cfg=has_release");
    Ok(())
}

fn git(arguments: &[&str]) -> Result<String, Box<dyn Error>> {
    let output = Command::new("git").current_dir("../..").args(arguments).output()?;
    if !output.status.success() {
        return Err(format!("git {arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
