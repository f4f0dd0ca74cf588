//! The pages of `docs/learn`: their form, their commands and their exercises.
//!
//! A page that mentions `flotilla dev` shares one of two clusters with other pages; the rest get none. A page's section of
//! `learn_solutions.sh` runs in the page's shell, after its commands.

use super::{LANES, PORTS, check_steps, pages_in, read, root, with_ports};
use crate::support::{DevCluster, ExpectedOutput, Page, RunExt, Step};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use std::path::PathBuf;
use tests::{Ports, run};

const PAGE_WORDS_MAX: usize = 500;
/// The pages `own-raft*` are all that a student builds from, so they have room for worked examples.
const RAFT_PAGE_WORDS_MAX: usize = 800;
const FOLDER_WORDS_MAX: usize = 11_000;

/// A terminal of 80 columns shows a picture with four spaces before it.
const PICTURE_COLUMNS_MAX: usize = 76;

/// The pages that move shards or cut nodes off, in an order that works on one cluster.
const DISRUPTIVE_PAGES: [&str; 4] = ["leader", "cap", "sharding", "two-phase-commit"];

const SOLUTIONS: &str = include_str!("learn_solutions.sh");

/// Solves the exercises of the pages `own-raft*`.
const RAFT_NODE: &str = "lab/workbench/tests/programs/raft.py";

/// What people search for. Each is part of a term in the index.
const TERMS: &str = "client and server, RPC, key-value store, sharding, consistent hashing, read replicas, CAP, \
    two-phase commit, consensus, Raft, Paxos, leader election, heartbeats, gossip, peer-to-peer, vector clocks, NTP, \
    clock drift, service discovery, load balancing, message queue, publish/subscribe, Kafka, ZooKeeper, MapReduce, Hadoop, \
    Spark, Storm, Lambda architecture, stream processing, distributed file system, log aggregation, cron, chat, web server, \
    key/value server, Raft 3A, Raft 3B, Raft 3C, Raft 3D, fault-tolerant key/value service, sharded key/value service";

/// Every page is short, has the same parts, and is in the index, which has every term. `repository/manual.rs` checks the links.
#[test]
fn the_pages_are_short_complete_and_indexed() {
    let (names, index) = (page_names(), read(&path("README")));
    assert!((25..=30).contains(&names.len()), "{} pages", names.len());
    let mut total = count_words(&index);
    for name in &names {
        let text = read(&path(name));
        let words = count_words(&text);
        let words_max = if name.starts_with("own-raft") { RAFT_PAGE_WORDS_MAX } else { PAGE_WORDS_MAX };
        assert!(words <= words_max, "{name} has {words} words");
        total += words;
        assert!(text.lines().next().is_some_and(|title| title.ends_with('?')), "{name} asks no question");
        let blocks = text.split("```").skip(1).step_by(2);
        let (pictures, commands): (Vec<_>, Vec<_>) = blocks.partition(|block| block.starts_with("text\n"));
        assert_eq!(commands.len(), 1, "{name} must have one block of commands");
        for line in pictures.iter().flat_map(|picture| picture.lines()) {
            assert!(line.chars().count() <= PICTURE_COLUMNS_MAX, "{name} has a wide picture: {line}");
        }
        assert!(!Page::parse(&text).steps.is_empty(), "the commands of {name} are not run");
        for part in ["**You see**", "**The rule.**", "**Why.**", "**Elsewhere.**", "**Exercise.**"] {
            assert!(text.contains(part), "{name} lacks {part}");
        }
        let link = format!("]({name}.md)");
        assert!(index_rows(&index).any(|[term, ..]| term.ends_with(&link)), "the index lacks {name}");
        for verdict in ["unsolved", "solved"] {
            let call = format!("\n{verdict} {}", check_command(&text));
            assert!(solution(name).contains(&call), "the solution of {name} lacks{call}");
        }
    }
    assert!(total <= FOLDER_WORDS_MAX, "the folder has {total} words");
    let terms = Vec::from_iter(index_rows(&index).filter_map(|[term, ..]| term.split(']').next()));
    let terms = terms.join(" ").to_lowercase();
    for term in TERMS.split(", ") {
        assert!(terms.contains(&term.to_lowercase()), "the index lacks the term {term}");
    }
}

/// Every command of the pages and the index works. Every exercise is unsolved after its page's commands, and solved by its solution.
#[tokio::test(flavor = "multi_thread")]
async fn the_commands_work_and_the_exercises_can_be_solved() {
    let names = page_names();
    let others = names.iter().map(String::as_str).filter(|name| !DISRUPTIVE_PAGES.contains(name));
    let (mut on_cluster, offline): (Vec<_>, Vec<_>) =
        others.partition(|name| read(&path(name)).contains("`flotilla dev`"));
    on_cluster.insert(0, "README");
    tokio::join!(
        run_on_cluster(&on_cluster, LANES, &[]),
        run_on_cluster(&DISRUPTIVE_PAGES, 1, &["--only", "console"]),
        run_in_turn(&offline, Ports::take(PORTS)),
    );

    let list = run(["lab", "exercise"]).await.text();
    let entries = list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let listed = entries.filter(|name| !name.is_empty()).collect_set();
    let has_exercise = |name: &&String| check_command(&read(&path(name))).contains("lab exercise");
    assert_eq!(listed, names.iter().filter(has_exercise).map(String::as_str).collect());
}

pub(super) fn folder() -> PathBuf {
    root().join("docs/learn")
}

fn path(name: &str) -> PathBuf {
    folder().join(format!("{name}.md"))
}

/// Without the index.
fn page_names() -> Vec<String> {
    let pages = pages_in(&folder());
    let names = pages.iter().filter_map(|page| page.file_stem()?.to_str());
    names.filter(|name| *name != "README").map(str::to_owned).collect()
}

/// All words as `wc -w` counts them, commands included, apart from the bars of tables.
fn count_words(text: &str) -> usize {
    let words = text.lines().flat_map(|line| line.split_whitespace().map(move |word| (line, word)));
    words.filter(|(line, word)| !(line.starts_with('|') && *word == "|")).count()
}

/// The term with its link, what it is here, and the command.
fn index_rows(index: &str) -> impl Iterator<Item = [&str; 3]> {
    index.lines().filter(|line| line.starts_with("| [")).map(|row| {
        let cells = Vec::from_iter(row.trim_matches(['|', ' ']).split(" | "));
        cells.try_into().unwrap_or_else(|_| panic!("not three cells: {row}"))
    })
}

/// The command that judges a page's exercise, up to its first placeholder or the flag before it.
fn check_command(page: &str) -> String {
    let (_, command) = page.rsplit_once("Check: `").expect("a page ends with its check");
    let command = command.trim_end().trim_end_matches('`');
    let has_placeholder = command.contains(char::is_uppercase);
    let is_open = |word: &&str| word.contains(char::is_uppercase) || word.starts_with("--");
    Vec::from_iter(command.split(' ').take_while(|word| !(has_placeholder && is_open(word)))).join(" ")
}

/// The lines of [`SOLUTIONS`] from `## NAME` to the next such heading.
fn solution(name: &str) -> &'static str {
    let (_, rest) =
        SOLUTIONS.split_once(&format!("\n## {name}\n")).unwrap_or_else(|| panic!("no solution for {name}"));
    let start = SOLUTIONS.len() - rest.len() - 1;
    SOLUTIONS[start..].split("\n## ").next().expect("a split has a first part")
}

/// Runs `lanes` pages at a time.
async fn run_on_cluster(names: &[&str], lanes: usize, dev_arguments: &[&str]) {
    let ports = Ports::take(PORTS);
    let mut cluster = DevCluster::start_at(ports, dev_arguments).await;
    join_all(names.chunks(names.len().div_ceil(lanes)).map(|names| run_in_turn(names, ports))).await;
    cluster.stop("TERM").await;
}

async fn run_in_turn(names: &[&str], ports: Ports) {
    let script =
        |commands: &str| Step { commands: with_ports(commands, ports) + "\n", output: ExpectedOutput::Any };
    for name in names {
        let text = with_ports(&read(&path(name)), ports);
        let mut steps = vec![script(solution("prelude"))];
        if *name == "README" {
            // A command runs once, although several rows or a page have it.
            let pages: String = page_names().iter().map(|name| read(&path(name))).collect();
            let commands = index_rows(&text).map(|[.., command]| command.trim_matches('`')).collect_set();
            let new = commands.into_iter().filter(|command| !pages.lines().any(|line| line == *command));
            steps.extend(new.map(|command| script(&format!("{command} >output || (tail output; exit 1)"))));
        } else {
            steps.extend(Page::parse(&text).steps);
            steps.push(script(solution(name)));
        }
        let folder = tempfile::tempdir().expect("a directory");
        std::fs::copy(root().join(RAFT_NODE), folder.path().join("raft.py")).expect("the node can be copied");
        check_steps(&path(name), &steps, folder.path(), ports).await;
    }
}
