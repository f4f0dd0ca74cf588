//! The documented commands share one debug build, and only a change of code compiles any of it again.

use crate::architecture::{files, packages};
use crate::{read, root};
use common::btree::CollectBTree;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// The files whose cargo commands must share the build, besides the pages in [`HARNESS_PAGES`].
const COMMAND_SOURCES: [&str; 6] =
    ["README.md", "CONTRIBUTING.md", "docs/internals/testing.md", "tests/README.md", "tests/run", ".ci/run"];

const HARNESS_PAGES: &str = "docs/internals/testing";

/// Each library that a command compiles, with its features. One that build scripts use too may come twice.
///
/// `cargo tree` can merge those two. The unit graph is exact, and unstable, which the pinned toolchain makes harmless.
fn resolve(selection: &str) -> BTreeSet<String> {
    let mut cargo = Command::new("cargo");
    cargo.args(selection.split_whitespace()).args(["--frozen", "-Zunstable-options", "--unit-graph"]);
    let output = cargo.env("RUSTC_BOOTSTRAP", "1").current_dir(root()).output().expect("cargo starts");
    assert!(output.status.success(), "{selection}: {}", String::from_utf8_lossy(&output.stderr));
    let graph: serde_json::Value = serde_json::from_slice(&output.stdout).expect("cargo prints JSON");
    let units = graph["units"].as_array().expect("units are a list").iter();
    let libraries = units.filter(|unit| unit["mode"] == "build" && unit["target"]["crate_types"][0] != "bin");
    libraries
        .map(|it| format!("{} {} {}", it["pkg_id"], it["profile"]["debug_assertions"], it["features"]))
        .collect()
}

/// The words of a command that select what it compiles; `None` unless it makes a debug build.
fn selection_of(command: &str) -> Option<String> {
    let mut words = command.split_whitespace().take_while(|word| !["--", "&&", "||", "#"].contains(word));
    let mut selection =
        words.next().filter(|it| ["build", "run", "test"].contains(it))?.replace("run", "build");
    while let Some(word) = words.next() {
        match word {
            "--release" | "--profile" => return None,
            "-p" | "--features" => {
                selection += &format!(" {word} {}", words.next().filter(|it| *it != "NAME")?)
            }
            "--workspace" | "--all-features" | "--no-default-features" => selection += &format!(" {word}"),
            _ => {}
        }
    }
    Some(selection)
}

fn commands_in(text: &str) -> impl Iterator<Item = &str> {
    text.split("cargo ").skip(1).filter_map(|rest| rest.split(['`', '\n']).next())
}

/// Every documented debug command gives each package the features that it has in `tests/run`. Full rounds try all packages.
#[test]
fn documented_commands_resolve_the_same_features() {
    assert!(commands_in(&read("README.md")).next().and_then(selection_of).is_some(), "the first command");
    let harness_pages: String = files(&root().join(HARNESS_PAGES), ".md").iter().map(read).collect();
    let text = COMMAND_SOURCES.map(read).concat() + &harness_pages;
    let mut commands = Vec::from_iter(commands_in(&text).map(str::to_owned));
    commands
        .extend(["build -p flotilla", "build -p unified-features", "test -p examples"].map(str::to_owned));
    for package in test_support::rounds(packages(), Vec::new()) {
        commands.push(format!("test -p {}", package["name"].as_str().unwrap()));
    }
    let selections = commands.iter().filter_map(|it| Some((selection_of(it)?, it))).collect_map();
    assert!(selections.len() > 10, "only {selections:?} were found");
    let workspace = resolve("test --workspace");
    for (selection, command) in selections {
        for variant in resolve(&selection) {
            let package = variant.split('[').next().unwrap();
            assert!(
                workspace.contains(&variant),
                "`cargo {command}` compiles {variant}, and tests/run {:?}; see tests/unified-features",
                Vec::from_iter(workspace.iter().filter(|it| it.starts_with(package)))
            );
        }
    }
}

/// Every package with dependencies takes the workspace's features for its tests, and for nothing else.
#[test]
fn every_package_tests_with_the_unified_features() {
    for package in packages().iter().filter(|package| package["name"] != "unified-features") {
        let dependencies = package["dependencies"].as_array().unwrap();
        let unified = dependencies.iter().filter(|it| it["name"] == "unified-features");
        let kinds = Vec::from_iter(unified.map(|it| &it["kind"]));
        assert!(
            dependencies.is_empty() || kinds == ["dev"],
            "{}: see tests/unified-features",
            package["name"]
        );
    }
}

/// No code embeds a page or its checkout's path: see `tests/test-support/src/paths.rs`.
#[test]
fn no_page_and_no_path_is_compiled_in() {
    let macros = ["MANIFEST", "BIN_EXE", "TARGET_TMPDIR"].map(|name| format!("env!(\"CARGO_{name}"));
    for file in files(root(), ".rs") {
        for line in read(&file).lines().filter(|line| line.contains('!') && !line.contains("cfg_attr(doc,")) {
            let embeds_page = line.contains("include_str!(\"") && line.contains(".md\")");
            assert!(!embeds_page && !macros.iter().any(|it| line.contains(it)), "{}: {line}", file.display());
        }
    }
}

/// A library that spares cargo the search for unit tests or doctests has none.
#[test]
fn no_test_is_switched_off() {
    let packages = packages();
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
    for library in targets.filter(|target| target["kind"][0] == "lib") {
        for file in files(Path::new(library["src_path"].as_str().unwrap()).parent().unwrap(), ".rs") {
            let (source, file) = (read(&file), file.display());
            let has_tests = ["#[test]", "#[tokio::test"].iter().any(|it| source.contains(it));
            assert!(library["test"] == true || !has_tests, "{file}: remove `test = false`");
            let comments = source.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
            let fences =
                comments.filter_map(|text| text.trim_start_matches(['/', '!', ' ']).strip_prefix("```"));
            let has_doctests =
                fences.step_by(2).any(|it| !["text", "sh", "json", "toml", "console"].contains(&it));
            assert!(library["doctest"] == true || !has_doctests, "{file}: remove `doctest = false`");
        }
    }
}
