//! Turns the lists of released items into source, and extracts a release's client tests from the repository's history.

use std::error::Error;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

/// The release whose client tests run.
const RELEASE: &str = "26b70b8e2cf24304bba26c1892e0afaf83ff7086";

/// The roots of the release's client tests.
const TEST_ROOTS: [&str; 2] = ["client/tests/client/main.rs", "client/tests/hostile/main.rs"];

fn main() -> Result<(), Box<dyn Error>> {
    let out = env::var("OUT_DIR")?;
    let out = Path::new(&out);
    println!("cargo::rustc-check-cfg=cfg(has_release)");
    println!("cargo::rerun-if-changed=build.rs");
    write_programs(&out.join("rust_api.rs"))?;
    if !git().args(["cat-file", "-e", RELEASE]).stderr(Stdio::null()).status().is_ok_and(|it| it.success()) {
        println!(
            "cargo::warning=the released client's tests are skipped: this checkout lacks commit {RELEASE}"
        );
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

/// Puts each line of the lists into a scope of its own.
fn write_programs(target: &Path) -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=rust");
    let mut programs = Vec::new();
    for list in fs::read_dir("rust")? {
        programs.extend(
            fs::read_to_string(list?.path())?.lines().map(|line| format!("const _: () = {{ {line} }};\n")),
        );
    }
    fs::write(target, format!("const PROGRAMS: usize = {};\n{}", programs.len(), programs.concat()))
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
