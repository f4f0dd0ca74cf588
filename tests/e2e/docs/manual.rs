//! The commands of the manual and of the services' READMEs, run as written against `flotilla dev`.

mod learn;
mod services;

use crate::support::{DevCluster, Page, Shell, Step, unindent_blocks};
use futures_util::future::join_all;
use std::fs::File;
use std::path::{Path, PathBuf};
use tests::{Ports, TEST_TIMEOUT};
use tokio::process::Command;

/// The default of `flotilla dev --port`, which pages assume.
const DEFAULT_PORT: u16 = 7100;

/// The ports of one cluster, with room for services that are added later.
const PORTS: u16 = 200;

/// How many pages run at the same time, each on a cluster of its own.
const LANES: usize = 3;

const README_LINES_MAX: usize = 40;

/// Makes an HTTP error fail the script, and names the command that failed.
const PRELUDE: &str = r#"trap 'echo "failed: $BASH_COMMAND" >&2' ERR
curl() { command curl --silent --show-error --fail --noproxy '*' "$@"; }
"#;

/// Separates the outputs of a script's steps.
const SEPARATOR: char = '\u{1e}';

/// Every command of the manual succeeds and prints what its page shows, unless the page says why it cannot run here.
#[tokio::test(flavor = "multi_thread")]
async fn the_manuals_commands_work() {
    let mut pages = pages_in(&root().join("docs"));
    // These share a few clusters: see `learn`.
    pages.retain(|page| !page.starts_with(learn::folder()));
    pages.push(root().join("README.md"));
    let outputs = run_pages(&pages).await;
    assert!(outputs >= 15, "only {outputs} outputs were compared");
}

/// Every service has a short README, which starts that service alone and shows an example that works.
#[tokio::test(flavor = "multi_thread")]
async fn the_services_readmes_work() {
    let folders = entries(&root().join("services")).into_iter().filter(|path| path.is_dir());
    let mut readmes = Vec::new();
    for folder in folders {
        let readme = folder.join("README.md");
        let (text, name) = (read(&readme), readme.display());
        assert!(text.lines().count() <= README_LINES_MAX, "{name} has more than {README_LINES_MAX} lines");
        let page = Page::parse(&text);
        assert!(page.dev_arguments.contains(&"--only"), "{name} lacks `flotilla dev --only NAME`");
        assert!(page.outputs() > 0, "{name} shows no command with its output");
        readmes.push(readme);
    }
    assert!(readmes.len() > 10, "only {} services were found", readmes.len());
    run_pages(&readmes).await;
}

fn root() -> PathBuf {
    std::path::absolute("..").expect("a test runs in its package")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("the folder exists");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("the folder is readable").path()).collect();
    paths.sort();
    paths
}

/// The Markdown files in `folder` and its subfolders.
fn pages_in(folder: &Path) -> Vec<PathBuf> {
    let paths =
        entries(folder).into_iter().flat_map(|path| if path.is_dir() { pages_in(&path) } else { vec![path] });
    paths.filter(|path| path.extension().is_some_and(|end| end == "md")).collect()
}

/// Runs the pages and returns how many outputs it compared.
async fn run_pages(pages: &[PathBuf]) -> usize {
    let lanes = (0..LANES).map(async |lane| {
        let (ports, mut outputs) = (Ports::take(PORTS), 0);
        for page in pages.iter().skip(lane).step_by(LANES) {
            outputs += run_page(page, ports).await;
        }
        outputs
    });
    join_all(lanes).await.into_iter().sum()
}

/// Runs a page's commands in one shell against a fresh cluster, and returns how many outputs it compared.
async fn run_page(path: &Path, ports: Ports) -> usize {
    let text = with_ports(&unindent_blocks(&read(path)), ports);
    let page = Page::parse(&text);
    if page.steps.is_empty() {
        return 0;
    }
    let mut arguments = page.dev_arguments.clone();
    arguments.append(&mut services::dev_arguments(path));
    let mut cluster = DevCluster::start_at(ports, &arguments).await;
    check_steps(path, &page.steps, cluster.folder.root(), ports).await;
    cluster.stop("TERM").await;
    page.outputs()
}

/// Runs the steps of the page at `path` in one shell, and compares their outputs.
async fn check_steps(path: &Path, steps: &[Step], folder: &Path, ports: Ports) {
    let stdout = run_steps(steps, folder, ports).await;
    let stdout = stdout.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let outputs: Vec<&str> = stdout.split_terminator(SEPARATOR).collect();
    assert!(outputs.len() >= steps.len(), "{}: the shell exited early", path.display());
    for (step, output) in steps.iter().zip(outputs) {
        assert!(step.output.matches(output), "{}: {step:#?} printed:\n{output}", path.display());
    }
}

/// Replaces each number that is a port of a default dev cluster by the test's port.
fn with_ports(text: &str, ports: Ports) -> String {
    let words = text.as_bytes().chunk_by(|a, b| a.is_ascii_alphanumeric() == b.is_ascii_alphanumeric());
    let replace = |word: &[u8]| {
        let word = String::from_utf8_lossy(word);
        match word.parse::<u16>().ok().and_then(|port| port.checked_sub(DEFAULT_PORT)) {
            Some(offset @ 1..PORTS) => ports.port(offset).to_string(),
            _ => word.into_owned(),
        }
    };
    words.map(replace).collect()
}

/// Returns the steps' stdout, with a [`SEPARATOR`] after each step.
async fn run_steps(steps: &[Step], folder: &Path, ports: Ports) -> Result<String, String> {
    let script: String = steps.iter().flat_map(|step| [step.commands.as_str(), "printf '\\036'\n"]).collect();
    // Files instead of pipes, which a command in the background would keep open.
    let (stdout, stderr) = (folder.join(".stdout"), folder.join(".stderr"));
    let create = |path| File::create(path).expect("the test's directory can be written");
    let mut bash = Shell::new(folder, &ports.address(1)).command(&format!("{PRELUDE}{script}"));
    let mut bash = bash
        .stdout(create(&stdout))
        .stderr(create(&stderr))
        .process_group(0)
        .spawn()
        .expect("bash can be started");
    let group = format!("-{}", bash.id().expect("a running child has an id"));
    let failure = match tokio::time::timeout(TEST_TIMEOUT, bash.wait()).await {
        Ok(Ok(status)) if status.success() => return Ok(read(&stdout)),
        failure => format!("{failure:?}"),
    };
    // A failed script may leave polling loops in the background.
    Command::new("kill").args(["-KILL", "--", &group]).output().await.expect("kill can be started");
    Err(format!("{failure}\nstdout:\n{}\nstderr:\n{}", read(&stdout), read(&stderr)))
}
